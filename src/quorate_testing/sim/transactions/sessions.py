"""Sessions with short TTLs. A session that a transaction has extended stays, and one that it found expired stays away.

Each session has a second key without a TTL, in which transactions record its state. So the check needs no clock.
"""

from typing import Final

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.transactions.dialogue import YEAR_S, Dialogue, Table

CHECK_NAME: Final = "sessions"
SESSIONS: Final = 4
TTLS_MS: Final = (5, 50, 300, 1_500)
EXTEND_SCRIPT: Final = """
if redis.call('GET', KEYS[2]) ~= 'open' then return 0 end
local is_extended = redis.call('EXPIRE', KEYS[1], ARGV[1]) == 1
return redis.call('SET', KEYS[2], is_extended and redis.call('GET', KEYS[1]) or 'expired')"""


class Sessions:
    """A scenario whose state keys hold `open`, `expired`, or the value of the extended session."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self.keys = table.spread_keys("session", 2 * SESSIONS)

    def set_up(self) -> Dialogue[bool]:
        return (yield from self._table.multi([("SET", key, "expired") for key in self.keys[1::2]])).ok

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        table = self._table
        # The last sessions are rarely used, which leaves their deletion to the background task.
        first = 2 * rng.below(1 + rng.below(SESSIONS))
        keys = self.keys[first : first + 2]
        if rng.chance(0.4):
            session = ("SET", keys[0], str(next(table.numbers)), "PX", str(rng.choice(TTLS_MS)))
            return table.atomically([session, ("SET", keys[1], "open")], rng)
        return table.script(EXTEND_SCRIPT, keys, str(YEAR_S)) if rng.chance(0.5) else self._check(table, keys)

    def audit(self, table: Table) -> Dialogue[bool]:
        return self._check(table, self.keys)

    def _check(self, table: Table, keys: list[str]) -> Dialogue[bool]:
        answer = yield from table.command("MGET", *keys)
        for first in range(0, len(keys), 2) if answer.ok else ():
            value, state = answer.value[first : first + 2]
            table.count("sessions checked")
            if state not in ("open", value or "expired"):
                table.report_violation(CHECK_NAME, f"{keys[first]} is {value}, but its state is {state}")
        return answer.ok
