"""The data formats that feature level 16 added: shared times, edited strings, the terms of arrays, and the response
records of HTTP requests."""

import json
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection

from tests.releases.contents.subject import StoredFeature
from tests.releases.installed import CURRENT
from tests.support.processes.settled import eventually


class MultiPutAndEdit(StoredFeature):
    level = 16

    def store(self, nodes, release):
        with nodes.redis(1) as db:
            db.mset({"types:left": "a", "types:right": "a"})
            db.append("types:right", "b")

    def check(self, nodes, node):
        with nodes.redis(node) as db:
            assert db.mget("types:left", "types:right") == [b"a", b"ab"]

    def check_changes(self, nodes):
        with nodes.redis(1) as db:
            assert db.append("types:right", "c") == 3 and db.delete("types:left", "types:right") == 2


class IndexedArray(StoredFeature):
    level = 16

    def store(self, nodes, release):
        nodes.run(release, "index", "create", "tagged", "by_tag", "tags")
        with nodes.redis(1) as db:
            db.set("tagged:post", json.dumps({"tags": ["blue", "red"]}))

    def check(self, nodes, node):
        query = ("index", "query", "tagged", "by_tag", "red")
        eventually("the index finds the key", lambda: "post" in nodes.attempt(CURRENT, *query, node=node).stdout)


class RetriedIncrement(StoredFeature):
    level = 16

    def store(self, nodes, release):
        assert self._increment(nodes, 1, "first") == 1 and self._increment(nodes, 1, "second") == 2

    def check(self, nodes, node):
        assert self._increment(nodes, node, "first") == 1, "the response record answers the retry"

    def check_changes(self, nodes):
        assert self._increment(nodes, 1, "third") == 3

    @staticmethod
    def _increment(nodes, node, operation):
        login = b64encode(f"default:{nodes.password}".encode()).decode()
        headers = {
            "Authorization": f"Basic {login}",
            "Content-Type": "application/json",
            "Quorate-Operation": operation,
        }
        with closing(HTTPConnection("127.0.0.1", nodes.port + 100 + node, timeout=60)) as http:
            http.request("POST", "/v1/buckets/types/keys/retried", b"1", headers)
            return json.load(http.getresponse())
