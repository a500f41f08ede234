"""The random data that the cases work on. Each part is stored when a case first names it.

A case is a text with `$names`. Each is an attribute of `Inputs`, or else of `Collections` or `Dataset`.
"""

import json
import random
import string
import subprocess
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import cached_property
from itertools import chain, count
from pathlib import Path

import quorate
from benchmarks.shared.local_nodes import QUORATE_COMMAND, Nodes
from benchmarks.shared.node_profile import HTTP_PORT_OFFSET
from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Link

ALWAYS_WRITABLE, CONFLICTS_NONE = "siblings", "none"
KEYS_PER_TAG = 10
"""This many keys share a tag, a city or a partition key."""
MEMBERS_PER_COMMAND = 2_000
STRING_BYTES_PER_MEMBER = 10
HASH_VALUE_BYTES_MAX = 50
"""With longer values, a hash of 100,000 members is too large to read as one value."""
TIMEOUT_MS = 30_000


class CaseFailed(QuorateError):
    """A request of a case was refused."""


class Dataset:
    """`size` names and values, and the buckets that have a key for each."""

    def __init__(self, nodes: Nodes, folder: Path, size: int, seed: int) -> None:
        self.folder = folder
        self.size = size
        self.address = nodes.address()
        host, _, port = self.address.rpartition(":")
        self.http_address = f"{host}:{int(port) + HTTP_PORT_OFFSET}"
        self.random = random.Random(seed)
        self.members = [f"{self.text(3, 20)}{number}" for number in range(size)]
        self.values = [self.text(10, 120) for _ in range(size)]
        self.serials = count(1)
        self.resources = ExitStack()
        self.link = self.resources.enter_context(Link(self.address))
        self.client = self.resources.enter_context(quorate.connect(self.address, timeout_ms=TIMEOUT_MS))
        self.collections = {kind: Collections(self, kind) for kind in (ALWAYS_WRITABLE, CONFLICTS_NONE)}

    def close(self) -> None:
        self.resources.close()

    def text(self, length_min: int, length_max: int) -> str:
        return "".join(self.random.choices(string.ascii_letters, k=self.random.randint(length_min, length_max)))

    def key(self, number: int) -> str:
        return f"{{t{number // KEYS_PER_TAG}}}{self.members[number]}"

    def document(self, number: int) -> dict[str, object]:
        return {
            "id": self.key(number),
            "city": f"c{number // KEYS_PER_TAG}",
            "age": number,
            "note": self.values[number],
        }

    def run_command(self, *words: str) -> None:
        """Run the command line. Raises `CaseFailed`."""
        done = subprocess.run([*QUORATE_COMMAND, *words, "--node", self.address], capture_output=True, check=False)
        if done.returncode:
            raise CaseFailed(done.stderr.decode()[-300:])

    @cached_property
    def rows(self) -> str:
        """A file with one JSON document for each key."""
        path = self.folder / "rows.jsonl"
        path.write_text("".join([json.dumps(self.document(number)) + "\n" for number in range(self.size)]))
        return str(path)

    def load(self, bucket: str, conflicts: str) -> str:
        self.client.bucket(bucket).configure(conflicts=conflicts)
        self.run_command("bucket", "load", bucket, self.rows, "--key", "id", "--yes")
        return bucket

    @cached_property
    def indexed(self) -> str:
        """A bucket of documents, with an index on `city` and a change feed."""
        bucket = self.client.bucket(self.load("indexed", ALWAYS_WRITABLE))
        bucket.feed()
        bucket.index("city").create()
        return "indexed"

    @cached_property
    def backup(self) -> str:
        path = str(self.folder / "backup")
        self.run_command("backup", path)
        return path


class Collections:
    """The keys and collections in buckets with one setting of `conflicts`. Collections have their Redis names."""

    def __init__(self, data: Dataset, conflicts: str) -> None:
        self._data = data
        self._conflicts = conflicts

    @cached_property
    def docs(self) -> str:
        """A bucket of documents."""
        return self._data.load(f"docs-{self._conflicts}", self._conflicts)

    @cached_property
    def bucket(self) -> str:
        """The bucket of the collections, and of the keys that cases write."""
        self._data.client.bucket(self._conflicts).configure(conflicts=self._conflicts)
        return self._conflicts

    def _fill(self, command: str, key: str, words_of: Callable[[int], Iterable[object]], size: int = 0) -> str:
        name, numbers = f"{self.bucket}:{key}", range(size or self._data.size)
        for first in numbers[::MEMBERS_PER_COMMAND]:
            words = chain.from_iterable(map(words_of, numbers[first : first + MEMBERS_PER_COMMAND]))
            self._data.link.command(command, name, *map(str, words))
        return name

    @cached_property
    def hash(self) -> str:
        members, values = self._data.members, self._data.values
        return self._fill("HSET", "hash", lambda at: (members[at], values[at][:HASH_VALUE_BYTES_MAX]))

    @cached_property
    def set(self) -> str:
        return self._fill("SADD", "set", lambda at: (self._data.members[at],))

    @cached_property
    def small_set(self) -> str:
        return self._fill("SADD", "small_set", lambda at: (self._data.members[at],), 5)

    @cached_property
    def zset(self) -> str:
        """A sorted set, in which each member's score is its number."""
        return self._fill("ZADD", "zset", lambda at: (at, self._data.members[at]))

    @cached_property
    def small_zset(self) -> str:
        return self._fill("ZADD", "small_zset", lambda at: (at, self._data.members[at]), 5)

    @cached_property
    def lex(self) -> str:
        """A sorted set whose scores are all 0."""
        return self._fill("ZADD", "lex", lambda at: (0, self._data.members[at]))

    @cached_property
    def geo(self) -> str:
        place = self._data.random.uniform
        return self._fill("GEOADD", "geo", lambda at: (place(0, 20), place(40, 60), self._data.members[at]))

    @cached_property
    def list(self) -> str:
        return self._fill("RPUSH", "list", lambda at: (self._data.members[at],))

    @cached_property
    def sketch(self) -> str:
        return self._fill("PFADD", "sketch", lambda at: (self._data.members[at],))

    @cached_property
    def string(self) -> str:
        """A string of ten bytes for each member, up to 1 MB."""
        name, size_bytes = f"{self.bucket}:string", min(10**6, STRING_BYTES_PER_MEMBER * self._data.size)
        self._data.link.command("SET", name, self._data.random.randbytes(size_bytes))
        return name

    @cached_property
    def stream(self) -> str:
        """A stream whose ids count from 1, with the consumer group `group`."""
        name = f"{self.bucket}:stream"
        script = "for at = 2, #ARGV do redis.call('XADD', KEYS[1], ARGV[1] + at - 1, 'field', ARGV[at]) end"
        for first in range(0, self._data.size, MEMBERS_PER_COMMAND):
            self._data.link.command("EVAL", script, 1, name, first, *self._data.members[first:][:MEMBERS_PER_COMMAND])
        self._data.link.command("XGROUP", "CREATE", name, "group", 0)
        return name


class Inputs(dict[str, object]):
    """The inputs of one call: a random one of the stored members, and new names and values."""

    def __init__(self, data: Dataset, conflicts: str = ALWAYS_WRITABLE) -> None:
        super().__init__()
        self._sources = self, data.collections[conflicts], data
        self.number = data.random.randrange(data.size)
        self.last = self.number + KEYS_PER_TAG - 1
        self.member = data.members[self.number]
        self.key = data.key(self.number)
        self.tag = self.number // KEYS_PER_TAG
        self.serial = next(data.serials)
        self.new = f"{data.text(3, 20)}-{self.serial}"
        self.value = data.text(10, 120)

    def __missing__(self, name: str) -> object:
        return getattr(next(one for one in self._sources if name in dir(one)), name)

    def fill_in(self, text: str) -> str:
        return string.Template(text).substitute(self)


def split_into_groups(text: str) -> list[list[str]]:
    """Return the lines of each paragraph."""
    return [paragraph.splitlines() for paragraph in text.strip().split("\n\n")]
