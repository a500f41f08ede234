"""Makes each mistake in docs/operate/restore.md, runs the commands of its section, and checks the data."""

from __future__ import annotations

import re
import shlex
import shutil
import time

import pytest

from quorate.cli.connections.link import Link
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import run_cli
from tests.support.project.documents import DOCS

pytestmark = pytest.mark.integration

KEYS = ("carts:alice", "carts:bob", "stock:milk")
ORDER = {"id": {"S": "1"}}
GOOD = [b"good"] * len(KEYS)


class Page:
    def __init__(self):
        sections = (DOCS / "operate" / "restore.md").read_text().split("\n## ")
        blocks = {one.partition("\n")[0]: re.findall(r"```shell\n(.*?)```", one, re.DOTALL) for one in sections}
        self.not_run = {title: "".join(found) for title, found in blocks.items() if found}
        self.replacements = {}

    def follow(self, title, cluster):
        """Run the commands under `title`, and return the output of the last."""
        for line in self.not_run.pop(title).splitlines():
            words = [self.replacements.get(word, word) for word in shlex.split(line)[1:]]
            needs_node = words[0] not in ("backup", "detach") and "--node" not in words
            done = cluster.cli(*words) if needs_node else run_cli(*words)
            assert done.returncode == 0, done.stderr.decode()
        return done.stdout


def test_every_remedy_on_the_page_works(make_cluster, tmp_path):
    cluster = make_cluster(3, patient=True)
    page = Page()
    folder = str(tmp_path / "backups")
    tables = BOTO_SESSION.client("dynamodb", **connection_options(cluster))
    tables.create_table(
        TableName="orders",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    tables.put_item(TableName="orders", Item=ORDER)
    with Link(cluster.address()) as link:
        for key in KEYS:
            link.command("SET", key, "good")
        page.replacements = {"/backups": folder, "20261223T161500Z": cluster.document("backup", folder)["id"]}
        for title, mistakes in {
            "You flushed or deleted a bucket": ["KV.DROP carts"],
            "You overwrote or deleted a few keys": ["SET carts:alice bad", "DEL carts:bob"],
            "A deployment wrote bad data": ["DEL carts:alice", "SET carts:bob bad", "SET carts:new bad"],
            "Whole buckets are wrong or gone": ["FLUSHALL", "SET carts:new bad"],
        }.items():
            page.replacements |= {"14:05Z": str(time.time()), "14:15Z": "now"}
            for command in [*mistakes, "SET payments:1 paid"]:
                link.command(*command.split())
            page.follow(title, cluster)
            assert link.command("MGET", *KEYS, "carts:new", "payments:1") == [*GOOD, None, b"paid"], title
        link.command("DEL", "carts:alice")
        page.follow("Recover old values", cluster)
        assert link.command("GET", "carts-before:alice") == b"good"
        assert tables.scan(TableName="orders-before")["Items"] == [ORDER]

    for title in ("You lost the cluster", "You lost some disks"):
        new = make_cluster(1, patient=True)
        page.replacements["h1:7400"] = new.address()
        page.follow(title, new)
        with Link(new.address()) as link:
            assert link.command("MGET", *KEYS) == GOOD

    assert cluster.node(1).terminate() == 0
    page.replacements["/srv/copy/h1"] = str(shutil.copytree(cluster.plan.path / "n1", tmp_path / "copy"))
    title = "Copy a cluster for staging"
    command = page.not_run[title].replace("10.1.0.", "127.0.0.").replace("--peer h", "--peer n")
    page.not_run[title] = command.strip() + " --yes"
    page.follow(title, cluster)
    assert not page.not_run
