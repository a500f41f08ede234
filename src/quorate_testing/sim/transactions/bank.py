"""A bank: clients move money between accounts in every way that the store offers, and each read must show the total.

An empty account is deleted, so transactions also encounter absent keys and tombstones.
"""

from typing import Final

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.transactions.dialogue import YEAR_S, Answer, Dialogue, Table, Words

CHECK_NAME: Final = "bank"
TOTAL_BALANCE: Final = 1_000
CLOSE_ACCOUNT_SCRIPT: Final = """
local balance = redis.call('GET', KEYS[1])
if not balance then return 0 end
redis.call('DEL', KEYS[1])
return redis.call('INCRBY', KEYS[2], balance)"""


class Bank:
    """A scenario in which clients transfer money between accounts, whose total must not change."""

    def __init__(self, table: Table, accounts: int) -> None:
        self._table = table
        self.keys = table.spread_keys("account", accounts)

    def set_up(self) -> Dialogue[bool]:
        words = [word for key in self.keys for word in (key, str(TOTAL_BALANCE))]
        return (yield from self._table.multi([("MSET", *words), ("DEL", *self.keys[1:])])).ok

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        table, (source, target), amount = self._table, rng.sample(self.keys, 2), 1 + rng.below(50)
        form = rng.choice(("add", "add", "watch", "close", "touch", "read", "read"))
        if form == "add":
            return table.atomically([("DECRBY", source, str(amount)), ("INCRBY", target, str(amount))], rng)
        if form == "watch":
            return self._transfer_watching(source, target, amount if rng.chance(0.6) else None)
        if form == "close":
            return table.script(CLOSE_ACCOUNT_SCRIPT, [source, target])
        if form == "touch":  # A write to one key, which must not undo or skip a transfer that is in progress.
            return table.command(*rng.choice((("INCRBY", source, "0"), ("EXPIRE", source, str(YEAR_S)))))
        if rng.chance(0.5):
            return self.audit(table)
        return self._check_total_balance(table, table.atomically([("GET", key) for key in self.keys], rng))

    def _transfer_watching(self, source: str, target: str, amount: int | None) -> Dialogue[None]:
        """Transfer money with `WATCH`. An `amount` of None moves the whole balance."""
        table, balances = self._table, []
        if not (yield from table.command("WATCH", source, target)).ok:
            return
        for key in (source, target):
            answer = yield from table.command("GET", key)
            if not answer.ok:
                return
            balances.append(int(answer.value or 0))
        amount = balances[0] if amount is None else amount
        yield from table.multi(
            [_set_balance_command(source, balances[0] - amount), _set_balance_command(target, balances[1] + amount)]
        )

    def audit(self, table: Table) -> Dialogue[bool]:
        return self._check_total_balance(table, table.command("MGET", *self.keys))

    def _check_total_balance(self, table: Table, request: Dialogue[Answer]) -> Dialogue[bool]:
        answer = yield from request
        if answer.ok:
            table.count("sums checked")
            if (total := sum(int(balance or 0) for balance in answer.value)) != TOTAL_BALANCE:
                table.report_violation(CHECK_NAME, f"the accounts hold {total}, not {TOTAL_BALANCE}: {answer.value}")
        return answer.ok


def _set_balance_command(key: str, balance: int) -> Words:
    return ("SET", key, str(balance)) if balance else ("DEL", key)
