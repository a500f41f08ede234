"""Configures RocksDB to stay within a fixed budget of memory, files and threads, for any amount of data.

| resource           | bound                                                         |
|--------------------|---------------------------------------------------------------|
| block cache        | one for all spaces, including their index and filter blocks   |
| memtables          | one budget for all spaces                                     |
| open files         | `open_files_max`                                              |
| background threads | one flush and one compaction at a time                        |
| background writes  | `BACKGROUND_BYTES_PER_S_MAX`, in small portions               |
| diagnostic log     | two files of 1 MiB                                            |

Reasons for the settings:
- Each write hands its log record to the operating system, so a killed process loses nothing.
- Indexes and bloom filters are partitioned. A whole filter can exceed a cache shard, and be reread for every get.
- Memtables are small, which makes inserts faster. Four are flushed together, which avoids many small tables.
- The rate limit is fixed. RocksDB's self-tuning limit grows so slowly that a burst of large values can block writes for
  16 seconds.
- Compaction starts at eight flushed tables instead of four, which rewrites each value less often.
- Blob files are off, because the binding does not list them, so backups and `salvage` could not find them.
- Direct IO is off, because the page cache is the only cache that shrinks under memory pressure.
"""

from typing import Final

from rocksdict import (
    BlockBasedIndexType,
    BlockBasedOptions,
    BottommostLevelCompaction,
    Cache,
    ChecksumType,
    CompactOptions,
    DataBlockIndexType,
    DBCompressionType,
    DBRecoveryMode,
    Options,
    ReadOptions,
)

from quorate._platform import allow_open_files, lower_priority_of_threads
from quorate.base.limits import KIB, MIB, OPEN_TABLES_MAX
from quorate.base.ports import Space

BLOCK_CACHE_BYTES_DEFAULT: Final = 48 * MIB
WRITE_BUFFER_BYTES_DEFAULT: Final = 128 * MIB
_STAGGERED_SHARE: Final = 0.2
_GOLDEN_RATIO: Final = 1.618
PINNED_BUFFERS_MAX: Final = 4
"""An open snapshot (`Pin`) keeps old memtables in memory. New snapshots are refused while the memtables take this many
times the write buffer's size."""
_READAHEAD_BYTES: Final = 256 * KIB
BACKGROUND_BYTES_PER_S_MAX: Final = 256 * MIB
"""The rate limit of flushes and compactions. It exceeds what one core can compact, so it only smooths bursts."""
_RATE_LIMIT_REFILL_US: Final = 2_000
_RATE_LIMITER_FAIRNESS: Final = 10
"""The rate limiter normally serves flushes first, but gives compactions priority once in this many refills. This is
RocksDB's default."""
_MEMTABLES_IN_BUDGET: Final = 8
_MEMTABLES_MERGED: Final = 4
"""The number of memtables that are flushed together. They use half of the memtable budget."""
_MEMTABLE_BLOOM_RATIO: Final = 0.02
"""The size of a memtable's bloom filter relative to the memtable: about 15 bits for each small record."""
TABLE_FILE_BYTES: Final = 64 * MIB
_LEVEL0_COMPACTION_TRIGGER: Final = 8
MERGE_BYTES_MAX: Final = 25 * TABLE_FILE_BYTES
"""The most that one compaction reads, apart from level 0, which it always reads in full. This is RocksDB's default."""
_INFO_LOG_BYTES_MAX: Final = 1 * MIB
_MEMTABLES_MAX: Final = 5 * _MEMTABLES_MERGED + 1
_UNMERGED_TABLES_MAX: Final = 48
_UNMERGED_BYTES_MAX: Final = 128 * 1024 * MIB

WRITE_STALL_THRESHOLDS: Final = {
    "rocksdb.num-immutable-mem-table": _MEMTABLES_MAX - 1,
    "rocksdb.num-files-at-level0": _UNMERGED_TABLES_MAX,
    "rocksdb.estimate-pending-compaction-bytes": _UNMERGED_BYTES_MAX,
}
"""For each RocksDB property, the value at which RocksDB delays writes. The node refuses writes well before that."""

FAMILY_NAMES: Final = {Space.DATA: "default", Space.META: "meta", Space.HINTS: "hints"}
"""The name of each space's column family. Records use "default", which RocksDB always creates."""

STRICT_RECOVERY: Final = DBRecoveryMode.tolerate_corrupted_tail_records()
"""Recovery mode that ignores an incomplete last record of the log, and fails for any other damage."""

SALVAGING_RECOVERY: Final = DBRecoveryMode.point_in_time()
"""Recovery mode that replays the log up to the first damage. This is the correct behaviour after a power cut."""

SKIPPING_RECOVERY: Final = DBRecoveryMode.skip_any_corrupted_record()
"""Recovery mode that replays all intact records of the log. The store must then be marked as having lost writes."""
NICENESS: Final = 10
"""The nice value of RocksDB's threads, which gives them a tenth of the CPU time that the event loop gets on a busy
core. With the lowest priority, compactions would fall behind under constant load, until RocksDB stops all writes."""


def staggered_write_buffer_bytes(member: int) -> int:
    """Return the memtable budget of the node with the number `member`, which is up to a fifth below the default.

    A key's replicas take the same bytes. With equal budgets they would flush together, which no quorum can hide.
    Multiples of the golden ratio spread the budgets evenly, for any number of nodes.
    """
    return int(WRITE_BUFFER_BYTES_DEFAULT * (1 - _STAGGERED_SHARE * (member * _GOLDEN_RATIO % 1)))


def options_for(
    cache_bytes: int, write_buffer_bytes: int, recovery_mode: DBRecoveryMode
) -> tuple[Options, dict[str, Options]]:
    """Return the options of a database, and those of its column families by name. All share one block cache."""
    cache = Cache(cache_bytes)
    families = {name: family_options(cache, write_buffer_bytes) for name in FAMILY_NAMES.values()}
    options = family_options(cache, write_buffer_bytes)
    options.create_if_missing(True)
    options.create_missing_column_families(True)
    options.set_wal_recovery_mode(recovery_mode)
    options.set_paranoid_checks(True)
    options.set_db_write_buffer_size(write_buffer_bytes)
    options.set_max_total_wal_size(4 * write_buffer_bytes)
    options.set_max_open_files(open_files_max())
    options.set_max_file_opening_threads(1)
    options.set_max_background_jobs(2)
    options.set_max_subcompactions(1)
    options.set_bytes_per_sync(1 * MIB)
    options.set_ratelimiter(BACKGROUND_BYTES_PER_S_MAX, _RATE_LIMIT_REFILL_US, _RATE_LIMITER_FAIRNESS)
    # Otherwise, closing an iterator may delete table files on the event loop.
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(_INFO_LOG_BYTES_MAX)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    options.set_skip_stats_update_on_db_open(True)
    return options, families


def family_options(cache: Cache, write_buffer_bytes: int) -> Options:
    options = Options(raw_mode=True)
    options.set_write_buffer_size(write_buffer_bytes // _MEMTABLES_IN_BUDGET)
    options.set_min_write_buffer_number_to_merge(_MEMTABLES_MERGED)
    options.set_max_write_buffer_number(_MEMTABLES_MAX)
    options.set_level_zero_slowdown_writes_trigger(_UNMERGED_TABLES_MAX)
    options.set_level_zero_stop_writes_trigger(2 * _UNMERGED_TABLES_MAX)
    options.set_soft_pending_compaction_bytes_limit(_UNMERGED_BYTES_MAX)
    options.set_memtable_prefix_bloom_ratio(_MEMTABLE_BLOOM_RATIO)
    options.set_memtable_whole_key_filtering(True)
    options.set_arena_block_size(256 * KIB)
    options.set_target_file_size_base(TABLE_FILE_BYTES)
    options.set_max_compaction_bytes(MERGE_BYTES_MAX)
    options.set_level_zero_file_num_compaction_trigger(_LEVEL0_COMPACTION_TRIGGER)
    options.set_max_bytes_for_level_base(_LEVEL0_COMPACTION_TRIGGER * TABLE_FILE_BYTES)
    options.set_compression_type(DBCompressionType.lz4())
    options.set_block_based_table_factory(_table_options(cache))
    return options


def open_files_max() -> int:
    """Return how many table files may stay open: a quarter of the process's limit on open files. The rest is left for
    connections."""
    return allow_open_files(4 * OPEN_TABLES_MAX) // 4


def bulk_read_options(caches: bool) -> ReadOptions:
    """Return options for a scan of a long range."""
    options = ReadOptions()
    options.set_readahead_size(_READAHEAD_BYTES)
    options.fill_cache(caches)  # type: ignore[call-arg]  # The binding's stub lacks the argument.
    return options


def purge_options() -> CompactOptions:
    """Return options for a compaction that rewrites every table, so that no replaced or deleted value remains."""
    options = CompactOptions()
    options.set_bottommost_level_compaction(BottommostLevelCompaction.force())
    return options


def _table_options(cache: Cache) -> BlockBasedOptions:
    table = BlockBasedOptions()
    table.set_block_cache(cache)
    table.set_block_size(4 * KIB)
    table.set_bloom_filter(10, block_based=False)
    table.set_cache_index_and_filter_blocks(True)
    table.set_index_type(BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_pin_top_level_index_and_filter(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_data_block_index_type(DataBlockIndexType.binary_and_hash())
    table.set_format_version(5)
    table.set_checksum_type(ChecksumType.xxh3())
    return table


def lower_background_priority() -> int:
    """Lower the priority of RocksDB's threads where the system allows it, and return their number. Safe to repeat.

    This keeps flushes from delaying requests.
    """
    return lower_priority_of_threads("rocksdb", NICENESS)
