"""Makes each mistake in docs/operate/restore.md, runs the commands of its section, and checks the data."""

import json
import re
import shlex
import shutil
from pathlib import Path

import pytest

from quorate.cli.connections.link import Link
from quorate.interface.backups.history import utc_text
from tests.integration.restoring import next_second
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import run_cli
from tests.support.project.documents import DOCS

pytestmark = pytest.mark.integration

KEYS = ("carts:alice", "carts:bob", "stock:milk")
ORDER = {"id": {"S": "1"}}
GOOD = [b"good"] * len(KEYS)
_TIME = re.compile(r"[0-9-]{10}T[0-9:]{8}Z")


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


@pytest.mark.extended
def test_the_incident_runs_as_printed_and_loses_no_good_write(make_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster, folder = make_cluster(3, patient=True), str(tmp_path / "backups")
    (transcript,) = re.findall(r"```console\n(.*?)```", (DOCS / "operate" / "restore.md").read_text(), re.DOTALL)
    with Link(cluster.address()) as link:

        def put(key, **fields):
            link.command("KV.PUT", f"products:{key}", json.dumps(fields), "TYPE", "application/json")

        put("p1", price=1, stock=50)
        cluster.output("backup", folder, "--history")
        for number in range(1, 6):
            put(f"p{number}", price=1000 + number, stock=50)
        times = {"02:10": utc_text(next_second())}
        for number in (1, 2, 3):
            put(f"p{number}", price=0, stock=50)
        put("p4", price=1004, stock=49)
        put("p5", price=1005, stock=50)
        put("p6", price=0, stock=1)
        times["02:11"] = utc_text(next_second())
        put("p3", price=0, stock=48)

        for step in transcript.split("$ quorate ")[1:]:
            command, _, printed = step.replace("|\n", "|").partition("\n")
            command, _, selects = command.partition("|")
            words = [{"/backups": folder, **times}.get(word, word) for word in shlex.split(command)]
            output = cluster.output(*words, code=9 if words[0] == "restore" else 0).decode()
            if selects:
                assert selects.split() == ["jq", "-c", "'select(.after.price", "==", "0)'", ">", "bad.jsonl"]
                bad = [line for line in output.splitlines() if json.loads(line)["after"]["price"] == 0]
                Path("bad.jsonl").write_text("\n".join(bad))
                continue
            assert _TIME.sub("T", output).replace(folder, "/backups") == _TIME.sub("T", printed)

        def products():
            values = link.command("MGET", *[f"products:p{number}" for number in range(1, 7)])
            return [one and tuple(json.loads(one).values()) for one in values]

        assert products() == [(1001, 50), (1002, 50), (0, 48), (1004, 49), (1005, 50), None]
        assert json.loads(Path("restore.left.jsonl").read_text())["key"] == "p3"
        cluster.output(*shlex.split(output.partition("to undo: quorate ")[2]))
        assert products() == [(0, 50), (0, 50), (0, 48), (1004, 49), (1005, 50), (0, 1)]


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
            "Whole buckets are wrong or gone": ["FLUSHALL", "SET carts:new bad"],
        }.items():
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

    del page.not_run["Finish or abort a restore"]  # test_interrupted_restores.py runs what `status` prints.
    assert cluster.node(1).terminate() == 0
    page.replacements["/srv/copy/h1"] = str(shutil.copytree(cluster.plan.path / "n1", tmp_path / "copy"))
    title = "Copy a cluster for staging"
    command = page.not_run[title].replace("10.1.0.", "127.0.0.").replace("--peer h", "--peer n")
    page.not_run[title] = command.strip() + " --yes"
    page.follow(title, cluster)
    assert not page.not_run
