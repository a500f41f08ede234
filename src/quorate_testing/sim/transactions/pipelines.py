"""Clients that pipeline commands to a cluster with `as_redis`. Each command must take effect once, and in order.

A writer increments a *chain* of new keys in one pipeline, and readers read them backwards in another. A reader that
finds a key written must find the earlier keys written too, unless their increments never take effect.
"""

from dataclasses import dataclass, field
from typing import Final

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.transactions.dialogue import Dialogue, Table, Words

CHECK_NAME: Final = "pipeline"
CHAIN_LENGTH: Final = 4
CHAINS_PER_MULTI_CHAIN: Final = 3
READS_PER_TURN: Final = 4
INCREMENT_SCRIPT: Final = "return redis.call('INCR', KEYS[1])"
DECLINED_INCREMENT: Final = "redis.call('PUBSUB', 'NUMPAT') " + INCREMENT_SCRIPT
"""A script that the leader must decline, because it needs other nodes. It runs on the client's node instead."""


@dataclass
class Chain:
    """The keys that one pipeline writes in order, and the outcome of each write."""

    keys: list[str]
    began_us: int
    ended_us: int = 0
    outcomes: list[Outcome] = field(default_factory=lambda: [UNKNOWN] * CHAIN_LENGTH)
    overtaken: set[str] = field(default_factory=set)
    """The keys that a reader has found absent although it had already found a later key of the chain."""


class PipelineScenario:
    """A scenario in which clients write chains of keys in pipelines, and readers check their order."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._chains: list[Chain] = []
        self.keys = table.spread_keys("chain0-", CHAIN_LENGTH)

    def set_up(self) -> Dialogue[bool]:
        return (yield from self._table.multi([("SET", self.keys[0], "0"), ("DEL", self.keys[0])])).ok

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        if self._chains and rng.chance(0.6):
            return self._read_chain(self._chains[-1])
        chain = Chain(self._table.spread_keys(f"chain{len(self._chains)}-", CHAIN_LENGTH), self._table.now_us())
        self._chains.append(chain)
        self.keys = chain.keys
        return self._write_chain(chain, rng)

    def _write_chain(self, chain: Chain, rng: SeededRng) -> Dialogue[None]:
        def increment(key: str) -> Words:
            if rng.chance(0.75):
                return "INCR", key
            return "EVAL", DECLINED_INCREMENT if rng.chance(0.2) else INCREMENT_SCRIPT, "1", key

        increments = [increment(key) for key in chain.keys]
        if len(self._chains) % CHAINS_PER_MULTI_CHAIN:
            answers = yield from self._table.pipeline(increments)
        else:
            answers = yield from self._table.pipelined_multis([[words, ("GET", words[-1])] for words in increments])
        chain.outcomes, chain.ended_us = [answer.outcome for answer in answers], self._table.now_us()
        if any(answer.ok and answer.value != 1 for answer in answers):
            self._table.report_violation(CHECK_NAME, f"the first increments of {chain.keys} returned {answers}")

    def _read_chain(self, chain: Chain) -> Dialogue[None]:
        backwards = chain.keys[::-1]
        for _ in range(READS_PER_TURN):
            answers = yield from self._table.pipeline([("GET", key) for key in backwards])
            has_found = False
            for key, answer in zip(backwards, answers, strict=True):
                has_found = has_found or answer.value is not None
                if has_found and answer.ok and answer.value is None:
                    chain.overtaken.add(key)

    def audit(self, table: Table) -> Dialogue[bool]:
        for chain in self._chains:
            answer = yield from table.command("MGET", *chain.keys)
            if not answer.ok:
                return False
            must_stay = table.must_be_present(chain.began_us, chain.ended_us)
            for key, outcome, value in zip(chain.keys, chain.outcomes, answer.value, strict=True):
                if value is None and outcome == OK and must_stay:
                    table.report_violation(CHECK_NAME, f"the acknowledged increment of {key} is lost")
                elif value is not None and (value != "1" or outcome == FAILED):
                    table.report_violation(
                        CHECK_NAME, f"{key} is {value} after one increment, whose outcome was '{outcome}'"
                    )
                elif value is not None and key in chain.overtaken:
                    table.report_violation(
                        CHECK_NAME, f"the increment of {key} took effect after a later one of its pipeline"
                    )
        return True
