"""The options and the outcome of a run. Both are passed between processes.

A run depends only on its seed and its `SimOptions`. The seed chooses whatever the options leave open
(`cluster/swarm.py`).
"""

from typing import Literal

import msgspec

from quorate.dynamo.ring.buckets import Durability
from quorate_testing.sim.base.fault_kinds import KINDS
from quorate_testing.sim.base.history import Violation

ELEMENT_CLIENTS_MAX = 6
"""Maximum number of counter clients. Each increments by its own power of 1,000, and the sum must fit into 63 bits."""


class SimOptions(msgspec.Struct, frozen=True):
    """The inputs of a run, apart from its seed."""

    nodes: int = 0
    """Number of founding members. 0: the seed chooses."""
    seconds: float = 60.0
    """Duration of the load in virtual seconds. In half of the seeds, the last three seconds have no faults."""
    clients: int = 0
    """Number of clients. 0: the seed chooses."""
    keys: int = 5
    """Number of hot keys in each of the three buckets."""
    durability: Durability | None = None
    """The durability mode of the buckets. None: the default, `fsync`, though most workloads give some seeds `os`."""
    faults: tuple[str, ...] = KINDS
    """The kinds of faults that may occur. The seed chooses among them."""
    cold_keys: int = 40
    """Number of rarely used keys in each bucket."""
    cell_clients: int = 0
    """Number of extra clients that use counters, hashes and sets (`storage/element_client.py`). 0: the seed chooses,
    usually none.
    """
    register_clients: int = 0
    """Number of extra clients that use a `conflicts=none` bucket (`storage/register_client.py`)."""
    regions: int = 0
    """Number of regions. 0: the seed chooses, usually one."""
    skipped: tuple[str, ...] = ()
    """Names of faults to skip, as the transcript shows them (`f12`). Shrinking uses this."""
    mutant: str = ""
    """The name of a bug to plant (see `mutants`). Empty for unmodified code."""
    workload: Literal[
        "storage",
        "mixed",
        "transactions",
        "buckets",
        "tables",
        "limits",
        "leases",
        "several-keys",
        "moves",
        "channels",
        "workers",
        "one-key",
        "one-fault",
        "claims",
        "locks",
        "sides",
        "spares",
        "sick-host",
        "clocks",
        "last-host",
        "peak",
    ] = "storage"
    """`storage`: plain puts and gets under every fault. `mixed`: all features, judged by the model (`mixed`).
    `transactions`: several keys at once, under every fault (`transactions`). `buckets`: deletes, loads and rollbacks
    (`bucket_generations`). `tables`: DynamoDB's API, indexes and change feeds (`tables`). `limits`: quotas and eviction
    (`limits`). `leases`: reads at a leader that is cut off or paused (`leases`). `several-keys`: racing
    overwrites and reads of several always-writable keys (`several_keys`). `moves`: RENAME and SMOVE beside
    readers of several keys (`moves`).
    `channels`: pub/sub while members
    change (`channels`). `workers`: databases on hosts whose workers join and leave (`workers`). `one-fault`: every
    reply equals a single Redis's, while one host at a time is faulty (`one_fault`). `spares`: the same, while
    faulty hosts are replaced automatically. `claims`: clients race for the same numbers, members and keys, under the
    same faults. `peak`: more requests than the nodes can serve, from clients that time out and retry (`peak`).
    `locks`: clients race for locks under those faults, while hosts join. `sides`: clients race on each side of a
    partition, and get what the guarantees promise there (`one_fault`).
    `last-host`: carts with `when_alone=accept`, on a host that is cut off or outlives the others (`one_fault`).
    `clocks`: one host at a time has a wrong or stopped clock (`one_fault`).
    `one-key`: MULTIs and scripts on single always-writable keys (`one_key`)."""
    features: tuple[str, ...] = ()
    """The parts of the mixed, transactions or peak workload to run; empty: the seed chooses."""
    level: int = 0
    """The cluster's feature level; 0: the highest."""
    slow_reads: bool = False
    """True to give every run slow disk reads. Otherwise, a quarter of the seeds have them."""
    small_pages: bool = False
    """True to store collections in pages of about two elements (`machine/pages.py`)."""
    leaks: bool = False
    """True to empty the cluster after the run, and check that it shrinks to the size of a new one (`leaks`)."""


class Outcome(msgspec.Struct, frozen=True):
    """The result of a run. `trace_hash` covers every delivered frame, operation and fault."""

    seed: int
    trace_hash: str
    events: int
    virtual_ms: int
    durability: str
    operations: dict[str, int]
    faults: dict[str, int]
    violations: list[Violation]
    reached: dict[str, int] = {}
    """The event counters of all nodes and of the simulator, by name. They show which situations the run reached."""
    nodes: int = 0
    """How many members founded the cluster."""
    occurred: list[str] = []
    """Names of the injected faults, in order. `SimOptions.skipped` accepts these names."""
    pairs: dict[str, int] = {}
    """For each pair of features, the number of keys that used both. Only in the mixed workload."""
    figures: dict[str, float] = {}
    """Measurements, such as the goodput. Only in the peak workload."""

    @property
    def ok(self) -> bool:
        return not self.violations
