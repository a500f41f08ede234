"""A sample of everything that a release can store, and the check that it is all still there."""

import json
import subprocess
from pathlib import Path

import redis

from tests.releases import application
from tests.releases.application import DAY_S
from tests.releases.contents.buckets import ChangedBuckets, Index, Transaction
from tests.releases.contents.large_collections import ObservedResets, PageLogs, Pages
from tests.releases.contents.level_10 import PinnedBucket
from tests.releases.contents.level_12 import LimitedBucket
from tests.releases.contents.level_13 import DeletedBucket, LeasedBucket
from tests.releases.contents.level_14 import EchoingBucket, EncryptedBackup, LoggedMessage, RingRecords
from tests.releases.contents.level_15 import History
from tests.releases.contents.level_16 import IndexedArray, MultiPutAndEdit, RetriedIncrement
from tests.releases.contents.level_17 import AuditedBucket, CertificateUser, ImportedKeys
from tests.releases.contents.tables import RetriedUpdates, Table
from tests.releases.contents.takes import Edits, Pops
from tests.releases.deployment import COMMAND_TIMEOUT_S, Deployment
from tests.releases.installed import CURRENT, FIRST, Release

STORED_FEATURES = (
    Pages,
    ChangedBuckets,
    Index,
    Transaction,
    Table,
    RetriedUpdates,
    Edits,
    ObservedResets,
    Pops,
    PageLogs,
    PinnedBucket,
    LimitedBucket,
    LeasedBucket,
    DeletedBucket,
    EchoingBucket,
    RingRecords,
    LoggedMessage,
    EncryptedBackup,
    History,
    MultiPutAndEdit,
    IndexedArray,
    RetriedIncrement,
    AuditedBucket,
    CertificateUser,
    ImportedKeys,
)
"""The features, in the order in which their sample data is stored."""
SESSION_BUCKET_PROPERTIES = {"conflicts": "lww", "ttl": DAY_S, "durability": "fsync", "strict": True}
USER_PASSWORD = "the-password-of-the-shop"

SAMPLES_FOR_BOTH_BUCKETS = [
    # Each sample is (write commands, a read command, the expected reply).
    (["HSET {} a 1 b 2 c 3", "HDEL {} b", "HINCRBY {} c 4"], "HMGET {} a b c", [b"1", None, b"7"]),
    (["SADD {} a b", "SREM {} b"], "SMEMBERS {}", {b"a"}),
    (["ZADD {} 1.5 a 2 b", "ZINCRBY {} 3 a"], "ZSCORE {} a", 4.5),
    (["SET {} 40", "INCRBY {} 5", "DECRBY {} 3"], "GET {}", b"42"),
    (["PFADD {} a b c"], "PFCOUNT {}", 3),
    (["INCR {}", f"EXPIRE {{}} {DAY_S}", "INCR {}"], "GET {}", b"2"),
    (["HSET {} a 1", f"EXPIRE {{}} {DAY_S}"], "HLEN {}", 1),
]
"""The samples for both kinds of bucket. The last two have a TTL."""
CONFLICTS_NONE_SAMPLES = [
    (["RPUSH {} a b c", "LPOP {}"], "LRANGE {} 0 -1", [b"b", b"c"]),
    (["SET {} me NX"], "GET {}", b"me"),
]
"""The samples for `conflicts=none` buckets only."""


class Contents:
    """Sample data of every feature. The constructor stores it with `release`, and the `check` methods verify it.

    It leaves out the feature `without`.
    """

    def __init__(self, nodes: Deployment, release: Release, without: type | None = None) -> None:
        self.configure(nodes, release)
        self.has_types = nodes.attempt(release, "bucket", "set", "locks", "conflicts=none").returncode == 0
        """False for the first release, which had only plain values: no types, no users and no backups."""
        self._contexts = run_application(nodes, release, "store")
        self._expected_values = run_application(nodes, release, "read")
        assert len(self._expected_values) == 59 and len(self._expected_values["carts/'siblings'"]) == 2
        self._prefixed_key = "default:prefixed" if nodes.founder != FIRST else "prefixed"
        """In a cluster that the first release created, `default:` was not part of the key."""
        with nodes.redis(1) as db:
            db.set("default:prefixed", "named with its bucket")
        if self.has_types:
            nodes.run(release, "user", "set", "shop", "--read", "carts", QUORATE_NEW_PASSWORD=USER_PASSWORD)
            with nodes.redis(1) as db:
                for key, (writes, _, _) in self._typed().items():
                    for write in writes:
                        db.execute_command(*write.format(key).split())
        level = nodes.level()
        self._stored_features = [
            subject() for subject in STORED_FEATURES if level >= subject.level and subject is not without
        ]
        for subject in self._stored_features:
            subject.store(nodes, release)

    @staticmethod
    def configure(nodes: Deployment, release: Release) -> None:
        nodes.run(
            release,
            "bucket",
            "set",
            "sessions",
            *(f"{k}={str(v).lower()}" for k, v in SESSION_BUCKET_PROPERTIES.items()),
        )

    def renew(self, nodes: Deployment) -> None:
        """Rewrite the data that is kept for only a few seconds. Call this just before a stop or a backup."""
        for subject in self._stored_features:
            subject.renew(nodes)

    def check_plain_values(
        self, nodes: Deployment, client: Release = CURRENT, node: int = 1, own_lifetimes: bool = True
    ) -> None:
        """Check the plain values. Pass `own_lifetimes=False` after importing an export of the first release, whose
        exports have no per-key TTLs."""
        assert run_application(nodes, client, "read", node=node) == self._expected_values
        with nodes.redis(node) as db:
            assert_expires_in_a_day(db, "sessions:alice")
            if own_lifetimes:
                assert_expires_in_a_day(db, "carts:mortal")
            else:
                assert db.ttl("carts:mortal") == -1
            assert db.ttl("carts:text") == -1 and db.get("carts:deleted") is None

    def check_data(self, nodes: Deployment, client: Release = CURRENT, node: int = 1) -> None:
        self.check_plain_values(nodes, client, node)
        with nodes.redis(node) as db:
            assert db.get(self._prefixed_key) == b"named with its bucket"
            properties = json.loads(db.execute_command("KV.BUCKET", "sessions"))
            assert {name: properties[name] for name in SESSION_BUCKET_PROPERTIES} == SESSION_BUCKET_PROPERTIES
            for key, (writes, read, reply) in self._typed().items() if self.has_types else ():
                assert db.execute_command(*read.format(key).split(), keys=[key]) == reply, writes
                if any(write.startswith("EXPIRE") for write in writes):
                    assert_expires_in_a_day(db, key)
                else:
                    assert db.ttl(key) == -1, writes
        for subject in self._stored_features:
            subject.check(nodes, node)

    def check_backup(self, nodes: Deployment, folder: Path) -> None:
        """Check the backup in `folder`. `nodes` are a new cluster, which must stay empty."""
        nodes.run(CURRENT, "backup", "verify", folder)
        for subject in self._stored_features:
            subject.check_backup(nodes, folder)

    def check(self, nodes: Deployment, client: Release = CURRENT, node: int = 1) -> None:
        self.check_data(nodes, client, node)
        if self.has_types:
            with nodes.redis(node, "shop", USER_PASSWORD) as shop:
                assert shop.get("carts:text") == "Grüße".encode()

    def check_changes(self, nodes: Deployment) -> None:
        """Check that the old release's data can be changed. This alters the contents, so it comes last."""
        assert run_application(nodes, CURRENT, "overwrite", self._contexts) == {"kept": ["after"], "merged": ["after"]}
        if self.has_types:
            with nodes.redis(1) as db:
                assert [db.incr("types:3"), db.incr("locks:3")] == [43, 43]
                assert [db.getset("types:3", 0), db.incr("types:3")] == [b"43", 1]
                assert not db.set(f"locks:{len(SAMPLES_FOR_BOTH_BUCKETS) + 1}", "you", nx=True)
        for subject in self._stored_features:
            subject.check_changes(nodes)

    @staticmethod
    def _typed():
        merging = {f"types:{number}": one for number, one in enumerate(SAMPLES_FOR_BOTH_BUCKETS)}
        return merging | {
            f"locks:{number}": one for number, one in enumerate(SAMPLES_FOR_BOTH_BUCKETS + CONFLICTS_NONE_SAMPLES)
        }


def assert_expires_in_a_day(db: redis.Redis, *keys: str) -> None:
    for key in keys:
        assert DAY_S - 3_600 < db.ttl(key) <= DAY_S, key


def run_application(nodes: Deployment, release: Release, task: str, given: object = None, node: int = 1):
    command = [release.bin / "python", application.__file__, nodes.address(node), task]
    done = subprocess.run(
        command, input=json.dumps(given), env=nodes.environment,
        capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, f"{task} with the client of {release}: {done.stderr}"
    return json.loads(done.stdout)
