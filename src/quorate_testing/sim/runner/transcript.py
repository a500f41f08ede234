"""Prints a readable, filtered transcript of one run.

A virtual minute has about ten thousand events, so the transcript can be limited to one key and to some subjects. Each
violation is printed between the two events where it was found.

A transcript does not change the run or its trace hash.
"""

from collections.abc import Callable, Collection

import msgspec

from quorate.base.errors import CallerError
from quorate.base.keyspace import split_name
from quorate.base.ports import Space
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.store.hint import split_hint_key
from quorate.net.messages import PeerMessage
from quorate.node.messages import CODEC
from quorate.values.flat_writes import FlatWrite
from quorate_testing.sim.base.check_names import check_name
from quorate_testing.sim.base.descriptions import describe_key, describe_message
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.base.trace import KIND_CONNECTION, KIND_FAULT, KIND_FRAME, KIND_INVOKE, KIND_LOST, KIND_RESULT
from quorate_testing.sim.mutants.registry import planted
from quorate_testing.sim.run import VIOLATIONS_MAX, AnySimulation, quiet_logs, simulation_of, with_leaks

_SUBJECTS_BY_EVENT_KIND = {
    KIND_FRAME: "frames",
    KIND_LOST: "frames",
    KIND_CONNECTION: "connections",
    KIND_INVOKE: "clients",
    KIND_RESULT: "clients",
    KIND_FAULT: "faults",
}
DISK_SUBJECT = "disk"
SUBJECTS = ("faults", "clients", "frames", "connections", DISK_SUBJECT)
PENDING_REQUESTS_MAX = 100_000
"""Maximum number of unanswered peer requests that a transcript tracks in order to show their replies."""

VIOLATION_MARK = "!!!"
"""Marks the point where a check found a violation."""
VIOLATION_PREFIX = "violation found by"
"""The prefix of the lines that list all violations at the end."""

LEGEND = """\
Times are virtual milliseconds. c1, c2 … are clients, n1, n2 … nodes, f1, m1 … the names of faults (--skip f1,m1).
  c1 → n2  PUT bucket:key "value"     a client's request to n2              n2 → c1  DONE     its answer
  n1 → n3  Write #417 bucket:key      a frame arrives at n3; LOST: it never does; a reply has its request's number
  n3/905:2                            a dot: event 2 of the actor of n3 whose epoch ends in 905
  {n3/905:2 n1/113:7}                 a clock or context     [n3/905:2="value", n1/113:7=†]  siblings; † is a tombstone
  n3 disk  hint for n2 bucket:key     what n3 writes or removes (--only disk, --about KEY)
  !!!                                 a check has failed between the line before and the line after"""


class Transcript:
    """Watches one simulation, and writes the lines that pass the filters."""

    def __init__(
        self,
        simulation: AnySimulation,
        write: Callable[[str], None],
        about: str = "",
        only: Collection[str] = (),
    ) -> None:
        """`about` is a key as `bucket:key`, or `key` for all buckets. `only` selects from `SUBJECTS`, and defaults to
        the relevant ones. Raises `CallerError` for a key that no client uses."""
        self._simulation = simulation
        self._write_line = write
        self._key_names = keys_about(simulation, about)
        self._keys = [simulation.cluster.locate(*name) for name in self._key_names]
        self._encoded_keys = [msgspec.msgpack.encode(key) for key in self._keys]
        fitting = ("faults", "clients", "frames", DISK_SUBJECT) if about else SUBJECTS[:-1]
        self._shown_subjects = {*(only or fitting)}
        self._clients_on_key: dict[int, None] = {}
        """The clients whose current request concerns the key that the transcript is limited to."""
        self._pending_requests: dict[tuple[int, int], None] = {}
        """(sender, id) of the unanswered peer requests about the key that the transcript is limited to."""
        self.all_violations: list[tuple[int, str]] = []
        """(time in microseconds, text) of each violation, in the order of discovery."""
        simulation.trace.watch = self.event
        if DISK_SUBJECT in self._shown_subjects:
            simulation.observer.on_write = self._on_write

    def event(self, time_us: int, actor: int, kind: int, content: bytes, line: Callable[[], str]) -> None:
        """Handle one event. The arguments are those of `Trace.event`."""
        self.print_new_violations(time_us)
        if _SUBJECTS_BY_EVENT_KIND[kind] not in self._shown_subjects:
            return
        if kind in (KIND_FRAME, KIND_LOST):
            self._print_frame(time_us, actor, kind, content, line)
        elif kind in (KIND_INVOKE, KIND_RESULT):
            text = line()
            if self._concerns_client(-actor, kind, text):
                self._print_line(time_us, text)
        elif kind == KIND_FAULT or not self._keys:
            self._print_line(time_us, line())

    def print_new_violations(self, time_us: int) -> None:
        """Print the violations found since the last call."""
        found = self._simulation.all_violations()
        if len(found) == len(self.all_violations):
            return
        known = [text for _, text in self.all_violations]
        for violation in found:
            text = f"{check_name(violation.check)}: {violation.message}"
            if text in known:
                known.remove(text)  # A violation that is found twice is printed twice.
                continue
            self.all_violations.append((time_us, text))
            self._print_line(time_us, f"{VIOLATION_MARK} {text}")

    def _print_line(self, time_us: int, text: str) -> None:
        self._write_line(f"{time_us / 1000:12.3f}  {text}")

    def _concerns_client(self, client: int, kind: int, text: str) -> bool:
        if not self._keys:
            return True
        if kind == KIND_RESULT:
            return client in self._clients_on_key
        names = [f"{bucket.decode()}:{key.decode()}" for bucket, key in self._key_names]
        if any(name in text.split() for name in names):
            self._clients_on_key[client] = None
            return True
        self._clients_on_key.pop(client, None)
        return False

    def _print_frame(self, time_us: int, target: int, kind: int, frame: bytes, line: Callable[[], str]) -> None:
        ends, _, _ = line().partition("  ")
        messages = CODEC.decode(frame)
        if self._keys:
            source = int(ends.split(" ")[0][1:])
            messages = [message for message in messages if self._concerns_key(message, source, target)]
        if messages:
            lost = "LOST " if kind == KIND_LOST else ""
            self._print_line(time_us, f"{ends}  {lost}{'  '.join(describe_message(message) for message in messages)}")

    def _concerns_key(self, message: PeerMessage, source: int, target: int) -> bool:
        """True if the message is about the key, or replies to one that was."""
        request = getattr(message, "request", None)
        if isinstance(request, GetRequest | FlatWrite):
            about = (request.bucket, request.key) in self._key_names
        else:
            encoded = msgspec.msgpack.encode(message)
            about = any(mark in encoded for mark in self._encoded_keys)
        number: int = getattr(message, "id", 0)
        if about and number and len(self._pending_requests) < PENDING_REQUESTS_MAX:
            self._pending_requests[source, number] = None
        return about or (target, number) in self._pending_requests

    def _on_write(self, member: int, space: Space, key: bytes, value: bytes | None) -> None:
        if space == Space.META:
            what, stored_key = f"metadata {key[:40]!r}", b""
        elif space == Space.HINTS:
            home, stored_key = split_hint_key(key)
            what = f"hint for n{home} {describe_key(stored_key)}"
        else:
            what, stored_key = f"record {describe_key(key)}", key
        if not self._keys or stored_key in self._keys:
            size = "removed" if value is None else f"{len(value)} bytes"
            self._print_line(self._simulation.loop.now_us, f"n{member} disk  {what}, {size}")


def keys_about(simulation: AnySimulation, about: str) -> list[tuple[bytes, bytes]]:
    """Return the (bucket, key) pairs that match `bucket:key` or `key`. Empty if `about` is empty.

    Raises `CallerError` if no client uses such a key.
    """
    if not about:
        return []
    known = simulation.names()
    if not known:
        raise CallerError("this workload's transcript cannot be limited to a key; leave out --about")
    found = [
        name for name in known if (name == split_name(about.encode()) if ":" in about else name[1] == about.encode())
    ]
    if not found:
        first, last = known[0], known[-1]
        raise CallerError(
            f"no client of this run uses the key '{about}'; they use {first[0].decode()}:{first[1].decode()} "
            f"to {last[0].decode()}:{last[1].decode()}"
        )
    return found


def run_with_transcript(
    seed: int, options: SimOptions, write: Callable[[str], None], about: str = "", only: Collection[str] = ()
) -> Outcome:
    """Run one seed, and write the legend, the events, and finally all violations with their times.

    Raises `CallerError` for an unknown key.
    """
    with quiet_logs(), planted(options.mutant):
        simulation = simulation_of(seed, options)
        transcript = Transcript(simulation, write, about, only)
        write(LEGEND)
        outcome = with_leaks(simulation.run(), simulation.cluster, options)
        transcript.print_new_violations(simulation.loop.now_us)
    for time_us, text in transcript.all_violations[:VIOLATIONS_MAX]:
        write(f"{VIOLATION_PREFIX} {time_us / 1000:.3f} ms  {text}")
    return outcome
