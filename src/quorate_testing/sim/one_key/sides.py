"""Probes what each side of a partition may do with a key that exists.

Every replica of a probe's key holds its old value before the faults begin, and the key gets only this one request. So
its reply is certain, whichever nodes serve it: the key exists, and a removal finds the old value.
"""

from typing import Final, NamedTuple

from quorate.base.keyspace import split_name
from quorate.node.node import Node
from quorate_testing.sim.base.history import FAILED, OK, Outcome
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.mixed.redis_port import Words
from quorate_testing.sim.transactions.dialogue import Table

NOT_MISSING: Final = "not missing"
REPLACED: Final = "replaced"

NO_REPLICA: Final = "no replica"
MINORITY: Final = "a minority"
MAJORITY: Final = "a majority"

SHARED_TAG: Final = "{probes}"
"""Half of the keys have this tag, so that one partition can cut a side off from all their replicas."""

_KEYS_PER_PROBE: Final = 16
_TURN_SHARE: Final = 0.6
_PROBES_PER_TURN: Final = 6
_MAJORITY_SHARE: Final = 0.03
_MAJORITY_PROBES_MAX: Final = 24
"""Each probe uses up a key, so few are sent while a majority is reachable."""


class Probe(NamedTuple):
    """A request, with `@` for its key."""

    commands: str
    reply: object
    """The reply of the first command."""
    members: list[str] | None = None
    """What the set must hold once the request is done. None if the request leaves a string."""
    creation: str = "SADD @ old"


_PROBES: Final = (
    Probe("MULTI; DEL @; SADD @ new; EXEC", 1, ["new"]),
    Probe("MULTI; EXPIRE @ 0; SADD @ new; EXEC", 1, ["new"]),
    Probe("MULTI; SREM @ old; SADD @ new; EXEC", 1, ["new"]),
    Probe("MULTI; SET @ v; DEL @; SADD @ new; EXEC", "OK", ["new"]),
    Probe('KV.PUT @ ["new"] TYPE application/vnd.quorate.set+json', "OK", ["new"]),
    Probe("MULTI; SADD @ new; SADD @ next; EXEC", 1, ["new", "next", "old"]),
    Probe("MULTI; EXISTS @; SADD @ new; EXEC", 1, ["new", "old"]),
    Probe("MULTI; TTL @; SET @ new; EXEC", -1),
    Probe("MULTI; DEL @; SET @ new; EXEC", 1),
    Probe("GETSET @ new", "old", creation="SET @ old"),
)


def _words(commands: str, key: str) -> list[Words]:
    return [line.replace("@", key).split() for line in commands.split("; ")]


def replicas_of(node: Node, key: str) -> tuple[int, ...]:
    bucket, name = split_name(key.encode())
    return node.router.place(node.view.bucket(bucket), bucket, name)[1].read_replicas


def side_of(node: Node, key: str) -> str:
    """Return how many of the key's replicas this node can reach."""
    replicas = replicas_of(node, key)
    count = len([one for one in replicas if one == node.ports.number or node.peers.usable(one)])
    return MAJORITY if 2 * count > len(replicas) else MINORITY if count else NO_REPLICA


class SideProbes:
    """Chooses the probes, and judges their replies and effects."""

    def __init__(self, bucket: str, table: Table) -> None:
        self._table = table
        self._probes = {
            f"{bucket}:{SHARED_TAG if copy % 2 else 'probe'}{place}-{copy}": probe
            for place, probe in enumerate(_PROBES)
            for copy in range(_KEYS_PER_PROBE)
        }
        self._unused = list(self._probes)
        self._majority_probe_count = 0
        self.done_sets: list[str] = []
        """The sets whose probe was acknowledged."""

    def creations(self) -> list[Words]:
        return [words for key, probe in self._probes.items() for words in _words(probe.creation, key)]

    def take_keys(self, node: Node, rng: SeededRng) -> list[str]:
        """Choose the keys that a client of this node probes now, if any."""
        if not rng.chance(_TURN_SHARE):
            return []
        drawn = rng.sample(self._unused, min(_PROBES_PER_TURN, len(self._unused)))
        keys = [key for key in drawn if side_of(node, key) != MAJORITY or self._admit_majority_probe(rng)]
        self._unused = [key for key in self._unused if key not in keys]
        return keys

    def _admit_majority_probe(self, rng: SeededRng) -> bool:
        is_admitted = self._majority_probe_count < _MAJORITY_PROBES_MAX and rng.chance(_MAJORITY_SHARE)
        self._majority_probe_count += is_admitted
        return is_admitted

    def request(self, key: str) -> list[Words]:
        return _words(self._probes[key].commands, key)

    def judge_reply(self, key: str, outcome: Outcome, reply: object) -> None:
        probe = self._probes[key]
        if outcome == FAILED:
            self._unused.append(key)
        if outcome != OK:
            return
        if (reply[0] if isinstance(reply, list) else reply) != probe.reply:
            self._table.report_violation(NOT_MISSING, f"{key} has replied {reply} to {probe.commands}")
        if probe.members is not None:
            self.done_sets.append(key)

    def judge_members(self, key: str, members: list[str]) -> None:
        probe = self._probes[key]
        if sorted(members) != probe.members:
            self._table.report_violation(REPLACED, f"{key} holds {members} after {probe.commands}")
