"""Finds the busiest clients of the hot keys, from the commands that `user_counts` samples.

Only the latest samples are kept, so the number of clients and keys does not matter.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Container, Sequence
from typing import Final, NamedTuple

import msgspec

from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.base.limits import BUCKET_NAME_BYTES_MAX, KEY_BYTES_MAX

SAMPLES_MAX: Final = 8_192
KEYS_PER_SAMPLE_MAX: Final = 8
CLIENTS_PER_KEY_MAX: Final = 5
_NAME_BYTES_MAX: Final = BUCKET_NAME_BYTES_MAX + 1 + KEY_BYTES_MAX
"""Commands are sampled before they are checked. A longer name cannot be that of a bucket and a key."""

type _Key = tuple[bytes, bytes]


class Sender(NamedTuple):
    name: str
    address: str
    user: str


class KeyClient(msgspec.Struct, frozen=True):
    """A client of a hot key, and its estimated requests for that key in the last minute.

    `name` is from `CLIENT SETNAME` or the header `User-Agent`, and may be empty. The port in `address` is `*` for
    several connections.
    """

    name: str
    address: str
    user: str
    requests_per_s: float


class ClientSamples:
    """Who has used which key, for a sample of a node's commands in all protocols."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, bytes, Sender, int]] = deque(maxlen=SAMPLES_MAX)
        self._rotation = 0

    def add(self, now_ms: float, sender: Sender, weight: int, names: Sequence[bytes], prefix: bytes = b"") -> None:
        """Note that `sender` has used each key about `weight` times. `prefix` makes the `names` canonical.

        Of a command with many keys, a few stand for all, and others do the next time.
        """
        step = 1 + len(names) // KEYS_PER_SAMPLE_MAX
        self._rotation += 1
        for name in names[self._rotation % step :: step]:
            if len(name) <= _NAME_BYTES_MAX:
                self._samples.append((now_ms, prefix + name, sender, weight * step))

    def busiest(self, keys: Container[_Key], since_ms: float, now_ms: float) -> dict[_Key, list[KeyClient]]:
        """Return the busiest clients of each of `keys`."""
        if len(self._samples) == SAMPLES_MAX:
            since_ms = max(since_ms, self._samples[0][0])
        seconds = max(1.0, (now_ms - since_ms) / 1000)
        counts: defaultdict[_Key, Counter[Sender]] = defaultdict(Counter)
        for sampled_ms, name, sender, weight in self._samples:
            try:
                if sampled_ms >= since_ms and (key := split_name(name)) in keys:
                    counts[key][sender] += weight
            except CallerError:  # A client can send any name.
                continue
        return {
            key: rank_clients([KeyClient(*sender, count / seconds) for sender, count in by_sender.items()])
            for key, by_sender in counts.items()
        }


def rank_clients(clients: Sequence[KeyClient]) -> list[KeyClient]:
    """Return the busiest of one key's clients.

    Connections with the same name, IP address and user are added up, because a program may have a pool of them, or
    connect for each request. One that sends most of the key's requests stays apart, since its port identifies it.
    """
    half = sum(one.requests_per_s for one in clients) / 2
    groups: defaultdict[Sender, list[KeyClient]] = defaultdict(list)
    for one in clients:
        address = one.address if one.requests_per_s > half else _without_port(one.address)
        groups[Sender(one.name, address, one.user)].append(one)
    summed = [
        KeyClient(name, group[0].address if len(group) == 1 else address, user, round(_rate_of(group), 2))
        for (name, address, user), group in groups.items()
    ]
    return sorted(summed, key=lambda one: -one.requests_per_s)[:CLIENTS_PER_KEY_MAX]


def _rate_of(clients: list[KeyClient]) -> float:
    return sum(one.requests_per_s for one in clients)


def _without_port(address: str) -> str:
    """Replace the port with `*`. Without any, the end of an IPv6 address would look like one."""
    return f"{address.rpartition(':')[0]}:*"
