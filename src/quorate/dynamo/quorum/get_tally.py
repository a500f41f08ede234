"""What the replicas of a key answered to a get, and what follows (SOSP 2007, §4.5).

One replica, usually the coordinator itself, gives its full record, the others a digest. When R have answered, every
digest that no full record explains must be fetched in full; then the records are merged by `sync`, and each replica
whose digest is not the merged record's is behind and wants repair.

Only a home replica with a whole copy can know that a key has no value. The answer of a fallback, or of a replica that
is being filled, counts towards R if the answers together hold a value. It never counts towards "not found", which takes
R replicas that know.

Pure: replies in, a verdict out. "Absent" is an answer (digest 0) and counts towards R; a failure does not.
Rejected: comparing only the clocks of R full records. It moves R values for each read where one is enough.
Rejected: to let a tombstone at a fallback prove the absence. It covers what its writer saw, which may have been nothing
while all home replicas were out of reach.
"""

from __future__ import annotations

from typing import Final

ABSENT_DIGEST: Final = 0

WAIT: Final = 0
DONE: Final = 1
FETCH: Final = 2
"""R have answered, but some answered with a digest that no full record explains: fetch `unexplained()`."""
FAIL: Final = 3
ASK_ANOTHER: Final = 4
"""A replica failed, and one that was not asked yet can take its place."""


class GetTally:
    """Answers to one get. `unasked` are replicas held in reserve, nearest first."""

    __slots__ = (
        "answers",
        "awaited",
        "bodies",
        "decided",
        "digests",
        "incomplete",
        "needed",
        "needed_for_absence",
        "unasked",
    )

    def __init__(self, needed: int, asked: list[int], unasked: list[int]) -> None:
        assert needed >= 1
        self.needed = self.needed_for_absence = needed
        self.awaited = asked
        self.unasked = unasked
        self.answers: dict[int, int] = {}
        self.digests: list[int] = []
        """Each digest that was ever given, once. Nearly always there is one, and then no answers need be compared."""
        self.bodies: dict[int, bytes] = {ABSENT_DIGEST: b""}
        self.incomplete: list[int] = []
        """Members whose answer proves no absence. Empty in a healthy cluster."""
        self.decided = False

    def on_answer(self, member: int, digest: int, body: bytes) -> int:
        """`member` answered with `digest`; `body` is empty if it was not asked in full (or is absent)."""
        if member in self.awaited:
            self.awaited.remove(member)
        elif member not in self.answers:
            return WAIT
        self.answers[member] = digest
        if digest not in self.digests:
            self.digests.append(digest)
        if body:
            self.bodies[digest] = body
        return self._verdict()

    def on_incomplete(self, member: int, digest: int, body: bytes) -> int:
        """`member` answered from a copy that is being filled: that counts only if no other member is left to ask."""
        if member in self.incomplete or not (self.unasked or len(self.awaited) > 1):
            self.incomplete.append(member)
            return self.on_answer(member, digest, body)
        self.incomplete.append(member)
        self.unasked.append(member)
        return self.on_failed(member)

    def on_failed(self, member: int) -> int:
        """`member` cannot answer (damaged, fenced, unreachable), or gave a record that cannot be read."""
        if member in self.awaited:
            self.awaited.remove(member)
        elif member in self.answers and self.answers[member] not in self.bodies:
            # It gave a digest and went away before it gave the record: as if it had never answered.
            del self.answers[member]
        else:
            return WAIT
        if self.decided:
            return WAIT
        if len(self.answers) + len(self.awaited) >= self.needed:
            return self._verdict()
        if self.unasked:
            return ASK_ANOTHER
        self.decided = True
        return FAIL

    def pass_over(self, digest: int) -> list[int]:
        """After DONE: the record with this digest cannot be read. Returns those who gave it, for `on_failed`."""
        self.decided = False
        del self.bodies[digest]
        return [member for member, answered in self.answers.items() if answered == digest]

    def on_deadline(self) -> int:
        if self.decided:
            return WAIT
        self.decided = True
        return FAIL

    def proves_absence(self) -> bool:
        """Have R replicas answered that would know if there were a value?"""
        return sum(member not in self.incomplete for member in self.answers) >= self.needed_for_absence

    def hear_more(self) -> int:
        """After DONE, if the answers hold no value and prove no absence: another answer is needed, and FAIL if there is
        none to be had."""
        if self.unasked:
            self.decided = False
            return ASK_ANOTHER
        self.decided = not self.awaited
        return FAIL if self.decided else WAIT

    def take_unasked(self) -> int:
        """The next replica in reserve; it is awaited from now on."""
        member = self.unasked.pop(0)
        self.awaited.append(member)
        return member

    def unexplained(self) -> list[int]:
        """One replica for each digest that no full record explains yet."""
        first: dict[int, int] = {}
        for member, digest in self.answers.items():
            if digest not in self.bodies:
                first.setdefault(digest, member)
        return list(first.values())

    def present_digests(self) -> list[int]:
        """The digests of the answers that count now, each once."""
        return self.digests if len(self.digests) == 1 else list(dict.fromkeys(self.answers.values()))

    def behind(self, digest: int) -> list[int]:
        """The replicas that answered with something else than the merged record's `digest`."""
        if len(self.digests) == 1 and digest in self.digests:
            return []
        return [member for member, answered in self.answers.items() if answered != digest]

    def _verdict(self) -> int:
        if self.decided or len(self.answers) < self.needed:
            return WAIT
        for digest in self.present_digests():
            if digest not in self.bodies:
                return FETCH
        self.decided = True
        return DONE
