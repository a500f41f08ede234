"""What a run depends on, and what came of it: the two documents that pass between processes.

A run is a function of its seed and of its `SimOptions`, and of nothing else. What the options leave open, the seed
chooses (`cluster/swarm.py`).
"""

from __future__ import annotations

from typing import Literal

import msgspec

from quorate.dynamo.ring.buckets import Durability
from quorate_testing.sim.base.fault_kinds import KINDS
from quorate_testing.sim.base.history import Violation

ELEMENT_CLIENTS_MAX = 6
"""Each client of counters increments by its own power of 1,000, and the sum must fit into 63 bits."""


class SimOptions(msgspec.Struct, frozen=True):
    """What a run depends on besides its seed."""

    nodes: int = 0
    """Founding members; 0: the seed chooses."""
    seconds: float = 60.0
    """Virtual seconds of load, in half of the seeds the last three of them without faults."""
    clients: int = 0
    """0: the seed chooses."""
    keys: int = 5
    """In each of the three buckets, used all the time."""
    durability: Durability | None = None
    """None: the seed chooses."""
    faults: tuple[str, ...] = KINDS
    """Kinds that may occur; the seed chooses among them."""
    cold_keys: int = 40
    """In each bucket, used seldom."""
    cell_clients: int = 0
    """More clients, which use counters, hashes and sets (`storage/element_client.py`). 0: the seed chooses, mostly
    none."""
    register_clients: int = 0
    """More clients, which use a bucket without conflicts (`storage/register_client.py`). 0: none."""
    regions: int = 0
    """In how many regions the members are. 0: the seed chooses, mostly one."""
    skipped: tuple[str, ...] = ()
    """Names of faults, as the transcript shows them (`f12`), that do not happen: how a failing run is made smaller."""
    mutant: str = ""
    """A bug that is planted on purpose (`mutants`); "" is the code as it is."""
    workload: Literal["storage", "mixed", "transactions", "buckets", "tables"] = "storage"
    """`storage`: plain puts and gets under every fault. `mixed`: all features, judged by the model (`mixed`).
    `transactions`: several keys at once, under every fault (`transactions`). `buckets`: deletes, loads and rollbacks
    (`bucket_epochs`). `tables`: DynamoDB's API, indexes and change feeds (`tables`)."""
    features: tuple[str, ...] = ()
    """The parts of the mixed or transactions workload to run; empty: the seed chooses."""
    level: int = 0
    """The cluster's feature level; 0: the highest."""
    slow_reads: bool = False
    """True to give every seed slow disks, instead of a quarter of them."""
    small_pages: bool = False
    """Collections get pages of about two elements (`machine/pages.py`)."""


class Outcome(msgspec.Struct, frozen=True):
    """What came of a run. `trace_hash` covers every delivered frame, operation and fault."""

    seed: int
    trace_hash: str
    events: int
    virtual_ms: int
    durability: str
    operations: dict[str, int]
    faults: dict[str, int]
    violations: list[Violation]
    reached: dict[str, int] = {}
    """Event → how often nodes, or the simulator, counted it."""
    nodes: int = 0
    """How many members founded the cluster."""
    occurred: list[str] = []
    """Names of the faults that happened, in their order: what `SimOptions.skipped` can leave out."""
    pairs: dict[str, int] = {}
    """For each pair of features, the number of keys on which they met. Only in the mixed workload."""

    @property
    def ok(self) -> bool:
        return not self.violations
