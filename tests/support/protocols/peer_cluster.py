"""Helpers for tests of the peer protocol: a manual clock and scheduler, a recording handler, and sample members."""

import random
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush

from quorate.base.members import Member
from quorate.metadata.messages import Candidacy, CandidacyReply
from quorate.net.handshake import Credentials, Identity
from quorate.net.messages import PeerMessage

CLUSTER_ID = "c1" * 16
SECRET = b"a long and random cluster secret"


def credentials(*secrets: bytes) -> Credentials:
    """Return the credentials of a member that accepts these secrets, each with a membership key."""
    secrets = secrets or (SECRET,)
    return Credentials(secrets, tuple(b"the key beside " + secret for secret in secrets))


def member_id(number: int) -> str:
    return f"{number:032x}"


def make_member(number: int, peer_address: str = "127.0.0.1:1") -> Member:
    return Member(number, member_id(number), f"n{number}", "host", "zone", 1, peer_address, "", "")


def make_identity(number: int) -> Identity:
    return Identity(CLUSTER_ID, number, member_id(number), f"n{number}")


class SeededRng:
    def __init__(self, seed: int = 1) -> None:
        self._generator = random.Random(seed)

    def random(self) -> float:
        return self._generator.random()

    def below(self, bound: int) -> int:
        return self._generator.randrange(bound)

    def token_bytes(self, size: int) -> bytes:
        return self._generator.randbytes(size)


class _Timer:
    def __init__(self, callback: Callable[[], None]) -> None:
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        self.callback = None


class ManualTime:
    """The `Clock` and `Scheduler` ports under a test's control: callbacks run only in `turn` and `advance`."""

    def __init__(self) -> None:
        self.now_ms = 1000.0
        self._ready_callbacks: deque[Callable[[], None]] = deque()
        self._timer_heap: list[tuple[float, int, _Timer]] = []
        self._timer_count = 0

    def wall_ms(self) -> int:
        return 1_700_000_000_000 + int(self.now_ms)

    def monotonic_ms(self) -> float:
        return self.now_ms

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._ready_callbacks.append(callback)

    def call_last(self, callback: Callable[[], None]) -> None:
        self.call_soon(callback)

    def call_later(self, delay_ms: float, callback: Callable[[], None]) -> _Timer:
        timer = _Timer(callback)
        self._timer_count += 1
        heappush(self._timer_heap, (self.now_ms + delay_ms, self._timer_count, timer))
        return timer

    def turn(self) -> None:
        """Run the callbacks that were due when this call began."""
        for _ in range(len(self._ready_callbacks)):
            self._ready_callbacks.popleft()()

    def advance(self, duration_ms: float) -> None:
        """Advance the clock by `duration_ms`, and run each timer when it becomes due."""
        end_ms = self.now_ms + duration_ms
        self.turn()
        while self._timer_heap and self._timer_heap[0][0] <= end_ms:
            deadline_ms, _, timer = heappop(self._timer_heap)
            self.now_ms = deadline_ms
            if timer.callback is not None:
                timer.callback()
            self.turn()
        self.now_ms = end_ms


class RecordingHandler:
    """Records all events in order. `react` may answer them, and `wake` is called for each."""

    def __init__(self) -> None:
        self.events: list[tuple[str, int]] = []
        self.messages: list[tuple[int, PeerMessage]] = []
        self.ages_ms: list[float] = []
        self.candidacies: list[Candidacy] = []
        self.removals: list[str] = []
        """The reasons given when this node was told that it was removed."""
        self.displaced: list[str] = []
        """The reasons given when this node was told that a newer process has replaced it."""
        self.incarnation = 1
        self.greetings: list[tuple[int, int, bytes]] = []
        """The greetings received, each as (member, its incarnation, the greeting's bytes)."""
        self.refuse = ""
        """The reason for refusing every peer that connects. Empty to accept them."""
        self.answers = True
        """True if peers answer the liveness checks that `ask` makes."""
        self.answer: CandidacyReply | None = None
        """The reply to nodes that ask to join. None sends no reply."""
        self.react: Callable[[int, PeerMessage], None] | None = None
        self.on_connect: Callable[[int], None] | None = None
        self.on_disconnect: Callable[[int], None] | None = None
        self.wake: Callable[[], None] = lambda: None

    def on_message(self, member: int, message: PeerMessage, age_ms: float) -> None:
        self.events.append(("message", member))
        self.messages.append((member, message))
        self.ages_ms.append(age_ms)
        self.wake()
        if self.react is not None:
            self.react(member, message)

    def on_connected(self, member: int) -> None:
        self.events.append(("connected", member))
        self.wake()
        if self.on_connect is not None:
            self.on_connect(member)

    def on_disconnected(self, member: int) -> None:
        self.events.append(("disconnected", member))
        self.wake()
        if self.on_disconnect is not None:
            self.on_disconnect(member)

    def on_candidacy(self, message: Candidacy, answer: Callable[[CandidacyReply], None]) -> None:
        self.candidacies.append(message)
        self.wake()
        if self.answer is not None:
            answer(self.answer)

    def on_removed(self, reason: str) -> None:
        self.removals.append(reason)
        self.wake()

    def on_displaced(self, reason: str) -> None:
        self.displaced.append(reason)
        self.wake()

    def greet(self, member: int) -> bytes:
        return b"to %d" % member

    def on_greeting(self, member: int, incarnation: int, greeting: bytes) -> str:
        self.greetings.append((member, incarnation, greeting))
        return self.refuse

    def ask(self, member: int, answered: Callable[[bool], None]) -> None:
        answered(self.answers)

    def connections_of(self, member: int) -> list[str]:
        """Return the recorded connection events of `member`, without messages."""
        return [event for event, number in self.events if number == member and event != "message"]
