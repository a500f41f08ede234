"""The settings of a node's behaviour. Each has its unit in its name."""

import msgspec

from quorate.base import limits


class NodeOptions(msgspec.Struct, frozen=True):
    value_bytes_max: int = limits.VALUE_BYTES_MAX_DEFAULT
    clock_skew_max_ms: int = limits.CLOCK_SKEW_MAX_MS
    clock_check_interval_ms: int = 0
    """How often this node compares its clock with its peers'. 0 disables the check, as in the simulator."""
    request_timeout_ms: int = limits.REQUEST_TIMEOUT_DEFAULT_MS
    in_flight_requests_max: int = limits.IN_FLIGHT_REQUESTS_MAX
    in_flight_bytes_max: int = limits.IN_FLIGHT_BYTES_MAX
    clients_held_bytes_max: int = limits.CLIENTS_HELD_BYTES_MAX
    whole_record_bytes_max: int = 512
    """If a collection's record is larger than this, a write sends replicas only the changed bytes."""
    batch_requests_min: int = 2
    """Gets or puts are sent in peer batches if one iteration of the event loop has at least this many."""
    page_fanout: int = limits.PAGE_FANOUT
    """Large collections are stored in a tree of pages, with this many rows per page on average. 0 disables paging."""
    record_cache_bytes: int = 64 * limits.MIB
    journal_bytes_max: int = limits.JOURNAL_BYTES_MAX
    disk_free_fraction_min: float = 0.02
    """If less than this fraction of the disk is free, the node stops accepting writes."""
    retry_ms: float = 100.0
    """A replica that has not answered after this time counts as slow, and another node is asked."""
    hints_bytes_max: int = limits.HINTS_BYTES_MAX
    hint_home_awaited_ms: int = limits.HINT_REDIRECT_MS
    """How long a replica may be unreachable before the hints kept for it go to the key's other replicas instead."""
    bucket_entries_kept: int = 1_000
    """How many of the latest deleted buckets the ring remembers for `grace`, so that `restore --merge` skips them."""
    grace_ms: int = limits.GRACE_DEFAULT_MS
    """The minimum time for which tombstones are kept."""
    anti_entropy_interval_ms: int = limits.ANTI_ENTROPY_INTERVAL_MS
    """The pause between anti-entropy exchanges while replicas agree. With 0, only `quorate repair` starts them."""
    transfer_percent: int = limits.TRANSFER_PERCENT_DEFAULT
    """The share of its time that a node gives to bootstrap, restore and sending hints while it serves clients."""
    sweep_interval_ms: int = 0
    """The interval between searches for old tombstones and expired values. 0 derives it from `grace_ms`."""
    expired_kept_ms: int = limits.REQUEST_TIMEOUT_MAX_MS
    """An expired value is deleted after this long, when no request that extends its TTL can still be running."""
    expired_bytes_min: int = 200
    """A smaller expired record serves as its own tombstone, unless it has pages or index rows."""
    small_range_records_max: int = 32
    """With more records in a partition, a bucket is converted by its hash trees. With eight times as many, it is
    deleted by ranges."""
    scrub_interval_ms: int = limits.SCRUB_INTERVAL_MS
    """The longest pause between two passes that verify all checksums."""
    accept_partial_transactions: bool = False
    """If True, a node removed by `quorate force` hands over all its keys, even those of half-applied transactions."""
    collect_quiet_ms: int = limits.COLLECT_QUIET_MS
    """The wait between all replicas confirming a tombstone and its removal (`node.upkeep.tombstones.rules`)."""
