"""What an operator may set of a node's behaviour. Every value has a unit in its name and a sensible default."""

from __future__ import annotations

import msgspec

from quorate.base import limits


class NodeOptions(msgspec.Struct, frozen=True):
    value_bytes_max: int = limits.VALUE_BYTES_MAX_DEFAULT
    clock_skew_max_ms: int = limits.CLOCK_SKEW_MAX_MS
    clock_check_interval_ms: int = 0
    """How often the clock is compared with those of the peers. 0: never, as in the simulator, which checks that no
    write is lost even if a wrong clock goes unnoticed."""
    request_timeout_ms: int = limits.REQUEST_TIMEOUT_DEFAULT_MS
    in_flight_requests_max: int = limits.IN_FLIGHT_REQUESTS_MAX
    in_flight_bytes_max: int = limits.IN_FLIGHT_BYTES_MAX
    clients_held_bytes_max: int = limits.CLIENTS_HELD_BYTES_MAX
    whole_record_bytes_max: int = 512
    """Of a larger record, replicas get only what has changed."""
    batch_requests_min: int = 2
    """Gets or puts go in batches if a turn of the loop has at least so many."""
    page_fanout: int = limits.PAGE_FANOUT
    """The average number of rows in a page of a large collection; 0: collections are not paged."""
    record_cache_bytes: int = 64 * limits.MIB
    disk_free_fraction_min: float = 0.02
    """Below this share of free disk the node stops accepting writes, and says so."""
    retry_ms: float = 100.0
    """A replica that has not answered by then is taken for slow, and another node is asked, within the budget."""
    hints_bytes_max: int = limits.HINTS_BYTES_MAX
    hint_home_awaited_ms: int = limits.HINT_HOME_AWAITED_MS
    """How long a home may be out of reach before its hints go to the other replicas."""
    bucket_entries_kept: int = 1_000
    """Of deleted buckets, the ring keeps at least the latest so many: `restore --merge` leaves those out."""
    grace_ms: int = limits.GRACE_DEFAULT_MS
    """How long tombstones and expired values are kept at least."""
    anti_entropy_interval_ms: int = limits.ANTI_ENTROPY_INTERVAL_MS
    """How often this node compares with a peer when nothing differs; 0: only when it is told to (`quorate repair`)."""
    transfer_percent: int = limits.TRANSFER_PERCENT_DEFAULT
    """The share of its time that a node with clients gives to transfers."""
    sweep_interval_ms: int = 0
    """How often all that is stored is looked at for damage and for what may be collected; 0: eight times in `grace`."""
    accept_partial_transactions: bool = False
    """If this node was given up, it hands over all its registers (`node.transactions.withheld`)."""
    sync_transactions: bool = True
    """Sync the steps of transactions that use several keys, whatever the `durability` of their buckets."""
    collect_quiet_ms: int = limits.COLLECT_QUIET_MS
    """How long after its proof a collection waits: longer than a message may be under way (see
    `node.tombstones.rules`)."""
