"""Decides from the replicas' answers what a get does next (SOSP 2007, §4.5).

The coordinator contributes its whole record, and the others a digest, so a get usually moves no value between nodes.
When R have answered, the coordinator fetches the record for each digest that it has not seen. A replica that reports
"absent" counts towards R, and one that fails does not.

Fallbacks and bootstrapping replicas are *incomplete*: they may lack writes. Their answers count towards R if some
answer has a value, but never towards "not found". Even a fallback's tombstone proves nothing, because the replicas may
hold versions that it does not replace.
"""

from typing import Final

from quorate.net.messages import ABSENT_DIGEST

WAIT: Final = 0
"""The next step while too few members have answered: keep waiting."""
DONE: Final = 1
"""The next step once R members have answered, and all their records have arrived: reply to the client."""
FETCH: Final = 2
"""The next step if R members have answered, but some sent only the digest of a record that the coordinator lacks: fetch
those records from `members_to_fetch()`."""
FAIL: Final = 3
"""The next step if too few members can still answer: reply with a failure."""
ASK_ANOTHER: Final = 4
"""The next step after a replica has failed or must sync first: ask a member that has not been asked yet."""


class GetTally:
    """Collects the answers to one get. `needed` is R. `unasked` lists the members that can still be asked, nearest
    first."""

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
        """The members that were asked, and have not answered yet."""
        self.unasked = unasked
        self.answers: dict[int, int] = {}
        """Maps each member that has answered to the digest of its record."""
        self.digests: list[int] = []
        """The distinct digests received so far. Usually there is only one, which means that all answers agree."""
        self.bodies: dict[int, bytes] = {ABSENT_DIGEST: b""}
        """Maps each digest to its encoded record, once that has arrived."""
        self.incomplete: list[int] = []
        """The members whose answers cannot prove "not found". It is empty in a healthy cluster."""
        self.decided = False
        """True once the get has its outcome."""

    def on_answer(self, member: int, digest: int, body: bytes) -> int:
        """Count an answer. `body` is empty if only the digest was requested, or if the member has no record."""
        if member in self.awaited:
            self.awaited.remove(member)
        elif member not in self.answers:
            return WAIT
        self.answers[member] = digest
        if digest not in self.digests:
            self.digests.append(digest)
        if body:
            self.bodies[digest] = body
        return self.verdict()

    def on_incomplete(self, member: int, digest: int, body: bytes) -> int:
        """Handle a bootstrapping replica's answer. It counts only as a last resort, so other members are tried
        first."""
        if member in self.incomplete or not (self.unasked or len(self.awaited) > 1):
            self.incomplete.append(member)
            return self.on_answer(member, digest, body)
        self.incomplete.append(member)
        self.unasked.append(member)
        return self.on_failed(member)

    def on_unsynced(self, member: int) -> int:
        """Note that `member` will answer only after an fsync. Another member is asked too, in case that disk hangs."""
        return ASK_ANOTHER if member in self.awaited and self.unasked and not self.decided else WAIT

    def on_failed(self, member: int) -> int:
        """Note that `member` cannot answer, or has sent an unreadable record."""
        if member in self.awaited:
            self.awaited.remove(member)
        elif member in self.answers and self.answers[member] not in self.bodies:
            # The member sent a digest, but failed before sending its record. Discard that answer.
            del self.answers[member]
        else:
            return WAIT
        if self.decided:
            return WAIT
        if len(self.answers) + len(self.awaited) >= self.needed:
            return self.verdict()
        if self.unasked:
            return ASK_ANOTHER
        self.decided = True
        return FAIL

    def discard_record(self, digest: int) -> list[int]:
        """Discard the unreadable record with `digest`, and reopen the get. Returns the members that sent it."""
        self.decided = False
        del self.bodies[digest]
        return [member for member, answered in self.answers.items() if answered == digest]

    def on_deadline(self) -> int:
        """Handle the get's timeout. Returns FAIL, unless the get already has its outcome."""
        if self.decided:
            return WAIT
        self.decided = True
        return FAIL

    def proves_absence(self) -> bool:
        """True if "not found" can be trusted: R replicas that are not `incomplete` have answered."""
        return sum(member not in self.incomplete for member in self.answers) >= self.needed_for_absence

    def await_more_answers(self) -> int:
        """Reopen a get that found no value but has too few answers to prove "not found", and return its next step."""
        if self.unasked:
            self.decided = False
            return ASK_ANOTHER
        self.decided = not self.awaited
        return FAIL if self.decided else WAIT

    def take_unasked(self) -> int:
        """Move the next member from `unasked` to `awaited`, and return it."""
        member = self.unasked.pop(0)
        self.awaited.append(member)
        return member

    def members_to_fetch(self) -> list[int]:
        """The members to fetch records from: one for each digest whose record has not arrived."""
        first: dict[int, int] = {}
        for member, digest in self.answers.items():
            if digest not in self.bodies:
                first.setdefault(digest, member)
        return list(first.values())

    def present_digests(self) -> list[int]:
        """Return the distinct digests among the answers, except those of answers that were discarded."""
        return self.digests if len(self.digests) == 1 else list(dict.fromkeys(self.answers.values()))

    def behind(self, digest: int) -> list[int]:
        """The members whose answer differs from the merged record with this `digest`."""
        if len(self.digests) == 1 and digest in self.digests:
            return []
        return [member for member, answered in self.answers.items() if answered != digest]

    def verdict(self) -> int:
        """Return the get's next step: WAIT for more answers, FETCH a record, or DONE."""
        if self.decided or len(self.answers) < self.needed:
            return WAIT
        for digest in self.present_digests():
            if digest not in self.bodies:
                return FETCH
        self.decided = True
        return DONE
