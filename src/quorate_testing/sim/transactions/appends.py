"""Clients that append unique numbers to lists and strings, and read them. `serializability.py` judges the history.

They use a few keys at a time, and move on to new ones. So reads stay short, many keys are absent when a transaction
first uses them, and the nodes must clear a dead coordinator's intents on old keys without a client's help.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.transactions.dialogue import Answer, Dialogue, Table, Words
from quorate_testing.sim.transactions.serializability import Append, Read, Transaction, find_anomalies

CHECK_NAME: Final = "serial"
ELEMENT_WIDTH: Final = 8
"""The width of each element in a string, so that the reply of `APPEND` gives the number of elements."""
ANOMALIES_SHOWN: Final = 3
KEYS_PER_AUDIT_TRANSACTION: Final = 16

Plan = Sequence[tuple[str, int]]
"""The steps of a transaction: (key, the element to append or 0 for a read)."""


class AppendScenario:
    """A scenario in which clients append unique numbers to keys, and read them."""

    def __init__(self, table: Table, keys_at_once: int, turns_per_key: int) -> None:
        self._table = table
        self._active_key_count = keys_at_once
        self._turns_per_key = turns_per_key
        self._turn_count = 0
        self.keys = [_key_name(table, number) for number in range(keys_at_once)]
        self.history: list[Transaction] = []

    def set_up(self) -> Dialogue[bool]:
        """Write and delete the first key, so that transactions also start from a tombstone."""
        return (yield from self._table.multi([("SET", self.keys[0], ""), ("DEL", self.keys[0])])).ok

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        self._turn_count += 1
        if self._turn_count % self._turns_per_key == 0:
            self.keys.append(_key_name(self._table, len(self.keys)))
        keys = self.keys[-self._active_key_count * (3 if rng.chance(0.1) else 1) :]
        form = rng.choice(("single", "single", "mget", "watch", "watch", "reads", "mixed", "mixed", "mixed", "writes"))
        writes = {"mget": 0.0, "reads": 0.0, "writes": 1.0}.get(form, 0.55)
        plan = [
            (rng.choice(keys), next(self._table.numbers) if rng.chance(writes) else 0)
            for _ in range(1 if form == "single" else 2 + rng.below(3))
        ]
        strings = [key for key in keys if not _is_list(key)]
        if form == "single":
            return self._run_single_command(self._table, self.history, plan)
        if form == "watch":
            return self._run_with_watch(
                rng.sample(keys, 1 + rng.below(min(2, len(keys)))), plan[: 1 + rng.below(3)], rng
            )
        if form == "mget" and strings:
            return self._run_and_record(
                self.history, [(key, 0) for key in strings], self._table.command("MGET", *strings)
            )
        return self._run_and_record(self.history, plan, self._table.atomically(_commands_for_plan(plan), rng))

    def _run_single_command(self, table: Table, history: list[Transaction], plan: Plan) -> Dialogue[Transaction]:
        def send() -> Dialogue[Answer]:
            outcome, value = yield from table.command(*_commands_for_plan(plan)[0])
            return Answer(outcome, [value])

        return self._run_and_record(history, plan, send())

    def _run_with_watch(self, watched: Sequence[str], plan: Plan, rng: SeededRng) -> Dialogue[None]:
        """Run a transaction after `WATCH`. If `EXEC` succeeds, the reads in between count as part of it."""
        if not (yield from self._table.command("WATCH", *watched)).ok:
            return
        seen: list[Append | Read] = []
        for key in watched:
            seen += (yield from self._run_single_command(self._table, self.history, [(key, 0)])).steps
        if rng.chance(0.3):
            yield rng.uniform(0.0, 30.0)
        transaction = yield from self._run_and_record(
            self.history, plan, self._table.multi(_commands_for_plan(plan)), watched
        )
        transaction.steps[:0] = seen

    def _run_and_record(
        self, history: list[Transaction], plan: Plan, request: Dialogue[Answer], watched: Sequence[str] = ()
    ) -> Dialogue[Transaction]:
        now_us = self._table.now_us
        transaction = Transaction([Append(*step) for step in plan if step[1]], now_us(), name=f"T{len(history)}")
        history.append(transaction)
        keys = [*watched, *[key for key, _ in plan]]
        transaction.may_be_unsynced = self._table.commits_unsynced(keys)
        transaction.outcome, replies = yield from request
        transaction.may_be_unsynced |= self._table.commits_unsynced(keys)
        transaction.ended_us = now_us()
        if transaction.outcome == OK:
            transaction.steps = [_step_from_reply(*step, reply) for step, reply in zip(plan, replies, strict=True)]
        return transaction

    def audit(self, table: Table) -> Dialogue[bool]:
        """Read each key on its own and then in transactions, and check the whole history. False if a read fails."""
        began_us = table.backup_began_us
        history = self.history if began_us is None else [_history_for_backup(one, began_us) for one in self.history]
        if table.restored_second is not None:
            ended_us = table.restored_second[1]
            history = [replace(one, outcome=FAILED) if one.began_us > ended_us else one for one in history]
        plan = [(key, 0) for key in self.keys]
        for step in plan:
            if (yield from self._run_single_command(table, history, [step])).outcome != OK:
                return False
        for first in range(0, len(plan), KEYS_PER_AUDIT_TRANSACTION):
            part = plan[first : first + KEYS_PER_AUDIT_TRANSACTION]
            if (yield from self._run_and_record(history, part, table.multi(_commands_for_plan(part)))).outcome != OK:
                return False
        if table.blackout_us >= 0:
            history = after_blackout(history, table.blackout_us)
        for anomaly in find_anomalies(history)[:ANOMALIES_SHOWN]:
            table.report_violation(CHECK_NAME, f"{anomaly.kind}: {anomaly.evidence}")
        return True


def _history_for_backup(transaction: Transaction, began_us: int) -> Transaction:
    """Return a transaction as a backup must show it. A backup has every write that was acknowledged before it began,
    and all or nothing of each other transaction."""
    if transaction.outcome in (OK, FAILED) and transaction.ended_us < began_us:
        return transaction
    appends = [Append(step.key, step.element) for step in transaction.steps if isinstance(step, Append)]
    return replace(transaction, steps=[*appends], outcome=UNKNOWN)


def after_blackout(history: Sequence[Transaction], blackout_us: int) -> list[Transaction]:
    """Return the part of a history that must still hold after a blackout. The history must end with a read of each key.

    A transaction that wrote one key before the blackout may be lost, even if it was read. One that wrote several keys
    may be lost only whole, and only if it `may_be_unsynced`. If it survives, so must every write that it has read.
    """
    last = {step.key: step.elements for one in history for step in one.steps if isinstance(step, Read)}
    lost: set[int] = set()
    found = list(history)
    for place, one in enumerate(history):
        appends = [Append(step.key, step.element) for step in one.steps if isinstance(step, Append)]
        missing = [step.element for step in appends if step.element not in last.get(step.key, ())]
        is_lost_whole = one.may_be_unsynced and 0 < len(missing) == len(appends)
        if one.began_us <= blackout_us and one.outcome != FAILED and (is_lost_whole or _count_keys_written(one) == 1):
            found[place] = replace(one, steps=[*appends], outcome=UNKNOWN)
            lost.update(missing)
    for place, one in enumerate(found):
        if one.began_us <= blackout_us and not _count_keys_written(one):
            steps = [step for step in one.steps if isinstance(step, Read) and lost.isdisjoint(step.elements)]
            found[place] = replace(one, steps=[*steps])
    return found


def _count_keys_written(transaction: Transaction) -> int:
    return len({step.key for step in transaction.steps if isinstance(step, Append)})


def _key_name(table: Table, number: int) -> str:
    return f"{table.buckets[number % 2]}:{'list' if number % 3 == 2 else 'text'}{number}"


def _is_list(key: str) -> bool:
    return ":list" in key


def _commands_for_plan(plan: Plan) -> list[Words]:
    def command(key: str, element: int) -> Words:
        if element:
            return "RPUSH" if _is_list(key) else "APPEND", key, f"{element:0{ELEMENT_WIDTH}}"
        return ("LRANGE", key, "0", "-1") if _is_list(key) else ("GET", key)

    return [command(*step) for step in plan]


def _step_from_reply(key: str, element: int, reply: Any) -> Append | Read:
    if element:
        return Append(key, element, reply if _is_list(key) else reply // ELEMENT_WIDTH)
    parts = (
        reply
        if _is_list(key)
        else [reply[start : start + ELEMENT_WIDTH] for start in range(0, len(reply or ""), ELEMENT_WIDTH)]
    )
    return Read(key, tuple(map(int, parts)))
