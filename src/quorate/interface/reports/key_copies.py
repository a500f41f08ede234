"""Compares the copies of a key in a `WhereDocument`, and writes their dots and clocks in the short notation.

A stored dot such as `n1@19c144388471:65` names an actor of n1, and a counter that grows by 64 with each put. Its short
form is `n1:2`, the second put of the key that n1 has coordinated. If a node appears under several actors
(`dynamo.versions.actor`), the later ones are `n1'`, `n1''` and so on.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT
from quorate.interface.reports.documents import KeyCopy, WhereDocument

NO_ANSWER: Final = "no answer"
_PRIMES_MAX: Final = 2

Clock = dict[str, int]
"""The number of puts of each actor, by its stored name."""


def compare_copies(document: WhereDocument) -> WhereDocument:
    """Return `document` with short dots and clocks, the writes that each replica lacks, and a summary."""
    newest: Clock = {}
    for copy in [*document.replicas, *document.hints]:
        newest |= {actor: puts for actor, puts in _clock_of(copy).items() if puts > newest.get(actor, 0)}
    names = _short_names(newest)
    replicas = [
        replace(_with_short_forms(one, names), lacks=_missing_writes(one, newest, names)) for one in document.replicas
    ]
    hints = [_with_short_forms(one, names) for one in document.hints]
    return replace(document, replicas=replicas, hints=hints, summary=_summary(replicas, hints))


def join_sides(document: WhereDocument, other_sides: Iterable[WhereDocument]) -> WhereDocument:
    """Add what nodes on the other sides of a partition report about the same key."""
    for other in other_sides:
        known = {name for side in document.sides for name in side}
        side = [name for name in other.sides[0] if name not in known]
        found = {one.node: one for one in other.replicas if one.node in side}
        document = replace(
            document,
            replicas=[found.get(one.node, one) for one in document.replicas],
            hints=document.hints + [one for one in other.hints if one.node in side],
            sides=[*document.sides, side] if side else document.sides,
        )
    return compare_copies(document)


def _puts(counter: int) -> int:
    return -(-counter // COUNTERS_PER_PUT)


def _clock_of(copy: KeyCopy) -> Clock:
    return {actor: _puts(counter) for actor, counter in (copy.clock or {}).items()}


def _short_names(actors: Iterable[str]) -> dict[str, str]:
    names = {}
    earlier: dict[str, int] = {}
    for actor in sorted(actors, key=lambda actor: int(actor.rpartition("@")[2], 16)):
        node = actor.rpartition("@")[0]
        count = earlier.get(node, 0)
        names[actor] = node + ("'" * count if count <= _PRIMES_MAX else f"'{count}")
        earlier[node] = count + 1
    return names


def _short_dots(clock: Clock, names: dict[str, str]) -> list[str]:
    return [f"{names[actor]}:{clock[actor]}" for actor in sorted(clock, key=names.__getitem__)]


def _with_short_forms(copy: KeyCopy, names: dict[str, str]) -> KeyCopy:
    if copy.siblings is None:
        return copy
    siblings = []
    for sibling in copy.siblings:
        actor, _, counter = sibling.dot.rpartition(":")
        short_dot = f"{names[actor]}:{_puts(int(counter))}"
        siblings.append(replace(sibling, writer=actor.rpartition("@")[0], short_dot=short_dot))
    return replace(copy, siblings=siblings, short_clock="{" + " ".join(_short_dots(_clock_of(copy), names)) + "}")


def _missing_writes(replica: KeyCopy, newest: Clock, names: dict[str, str]) -> list[str] | None:
    if not _is_known(replica):
        return None
    own = _clock_of(replica)
    return _short_dots({actor: puts for actor, puts in newest.items() if puts > own.get(actor, 0)}, names)


def _is_known(replica: KeyCopy) -> bool:
    """True if the replica has reported its record, or that it has none."""
    return bool(replica.digest) or replica.state in ("absent", "being filled")


def _summary(replicas: list[KeyCopy], hints: list[KeyCopy]) -> str:
    known = [one for one in replicas if _is_known(one)]
    unknown = ", ".join(one.node for one in replicas if not _is_known(one))
    sentences = [_agreement(known, len(replicas)), f"The copy on {unknown} is unknown." if unknown else ""]
    if hints:
        targets = ", ".join(sorted({one.replica for one in hints}))
        sentences.append(f"A hint waits for {targets}." if len(hints) == 1 else f"Hints wait for {targets}.")
    return " ".join(filter(None, sentences))


def _agreement(known: list[KeyCopy], count: int) -> str:
    digests = {one.digest for one in known}
    if not known:
        return "No replica answered."
    if len(digests) > 1:
        return "The replicas differ."
    if len(known) < count:
        return f"Only {known[0].node} answered." if len(known) == 1 else "The replicas that answered agree."
    if digests == {""}:
        return "No replica holds this key."
    return "The key has one replica." if count == 1 else f"All {count} replicas agree."
