"""Declares every metric that a node exports: its name, its meaning, how to read it, and advice for operators.

The scrape and docs/reference/metrics.md (`make docs`) both come from this table. A series is read only during a scrape,
so it adds no cost to requests.

Counters begin at 0 with the process. Names follow the conventions of Prometheus: base units, `_total` for counters.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from heapq import nlargest
from itertools import accumulate
from typing import Any, Literal

import msgspec
from msgspec.structs import replace
from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, GCCollector, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from quorate.base.measures import BOUNDS_MS, LatencyHistogram, RequestStatistics
from quorate.interface.reports.usage import USAGE_ROWS_MAX, UsageTotals

REGION_SERIES_PREFIX = "quorate_region_"
"""Series with this prefix are left out if the cluster has only one region."""
_BUCKET_BOUND_LABELS = [repr(bound / 1000) for bound in BOUNDS_MS]


class NodeFacts(msgspec.Struct, frozen=True):
    """The state of a node, gathered once for each scrape. The metrics read their values from it."""

    report: dict[str, Any]
    """The node's report about itself, as `quorate status` shows it."""
    measures: RequestStatistics
    loop_lag: LatencyHistogram
    connections: dict[str, int]
    """The number of client connections for each protocol."""
    partitions_owned: int
    members: int
    build: dict[str, str]
    """The labels of the build metric: `version`, `engine`, `node` and `cluster_id`."""
    unencrypted: int = 0
    """The number of clients that are connected without TLS."""
    disk_bytes: int | None = None
    """The size of the store's tables and logs. None if the store is in memory."""
    compactions: int = 0
    log_lines_dropped: int = 0
    certificate_expires_s: float | None = None
    """When the certificate for clients expires, in Unix seconds. None if the node has no such certificate."""
    peer_certificate_expires_s: float | None = None
    """When the certificate for connections between nodes expires, in Unix seconds."""
    store_rebuilt_s: float | None = None
    """When this process last rebuilt a damaged store, in seconds since 1970."""
    disk_writable_fraction: float | None = None
    usage: UsageTotals = UsageTotals()


Sample = tuple[tuple[str, ...], Any]
"""The label values and the value of one sample. The value of a histogram is a `LatencyHistogram`."""
Read = Callable[[NodeFacts], Iterable[Sample]]


class Series(msgspec.Struct, frozen=True):
    """The declaration of one metric: its name, type and help text, and how to read it."""

    name: str
    kind: Literal["counter", "gauge", "histogram"]
    help: str
    read: Read
    labels: tuple[str, ...] = ()
    advice: str = ""
    """Text for the docs: which values indicate a problem, and what to do. The runbook has the advice for alerts."""


def _single_sample_reader(value: Callable[[NodeFacts], float | None]) -> Read:
    def read(facts: NodeFacts) -> Iterable[Sample]:
        found = value(facts)
        return () if found is None else (((), found),)

    return read


def _counter(name: str, event: str, help_text: str, advice: str = "") -> Series:
    """Declare a counter that exports the node's own count of `event`."""
    return Series(
        name,
        "counter",
        help_text,
        _single_sample_reader(lambda facts: facts.report["counters"].get(event, 0)),
        (),
        advice,
    )


def _gauge(name: str, help_text: str, value: Callable[[NodeFacts], float | None], advice: str = "") -> Series:
    return Series(name, "gauge", help_text, _single_sample_reader(value), (), advice)


def _report_gauge(name: str, field: str, help_text: str, advice: str = "") -> Series:
    """Declare a gauge that exports one `field` of the node's report."""
    return _gauge(name, help_text, lambda facts: facts.report[field], advice)


def _read_request_counts(facts: NodeFacts) -> Iterable[Sample]:
    return (
        ((kind, result), count)
        for kind, results in facts.measures.requests().items()
        for result, count in results.items()
    )


def _read_latencies(facts: NodeFacts) -> Iterable[Sample]:
    return [(("get",), facts.measures.get_latency), (("put",), facts.measures.put_latency)]


def _hints_per_replica_reader(what: str) -> Read:
    return lambda facts: [((home,), kept[what]) for home, kept in facts.report["hints"]["homes"].items()]


def _per_region_reader(value: Callable[[dict[str, Any]], float | None]) -> Read:
    return lambda facts: [
        ((region,), found)
        for region, behind in facts.report.get("regions", {}).items()
        if (found := value(behind)) is not None
    ]


def _lag_s(behind: dict[str, Any]) -> float | None:
    """Return a region's replication lag. If hints are queued for it, their age counts too, because they are older than
    the writes in flight."""
    delay_s = None if behind["delay_ms"] is None else behind["delay_ms"] / 1000
    return max(behind["hints_s"], delay_s or 0.0) if behind["hints"] else delay_s


def _read_peer_states(facts: NodeFacts) -> Iterable[Sample]:
    return [((name,), float(peer["state"] == "up")) for name, peer in facts.report["peers"].items()]


def _partitions_uncompared(facts: NodeFacts) -> float:
    progress = facts.report["anti_entropy"]
    return float(progress.get("partitions", 0) - progress.get("compared", 0))


def _trees_being_built(facts: NodeFacts) -> float:
    return float(facts.report["trees"]["partitions"] - facts.report["trees"]["ready"])


def _usage_counter(name: str, label: str, figure: str, help_text: str, scale: float = 1) -> Series:
    def read(facts: NodeFacts) -> Iterable[Sample]:
        return [((one,), count * scale) for one, count in facts.usage.counts.get(figure, {}).items()]

    return Series(name, "counter", help_text, read, (label,))


def _bucket_gauge(name: str, field: str, help_text: str) -> Series:
    def read(facts: NodeFacts) -> Iterable[Sample]:
        known = [((one.bucket,), value) for one in facts.usage.sizes if (value := getattr(one, field)) is not None]
        return nlargest(USAGE_ROWS_MAX, known, key=lambda sample: sample[1])

    return Series(name, "gauge", help_text, read, ("bucket",))


def _read_used_fractions(facts: NodeFacts) -> Iterable[Sample]:
    """Caches are always nearly full, so they must not displace the buckets that the alert is for."""
    limited = [one for one in facts.usage.sizes if one.max_size and one.live_bytes is not None]
    fullest = nlargest(USAGE_ROWS_MAX, limited, key=lambda one: (one.when_full == "refuse", one.used_fraction))
    return [((one.bucket, str(one.when_full)), one.used_fraction) for one in fullest]


SERIES: tuple[Series, ...] = (
    Series(
        "quorate_build_info", "gauge", "Always 1. The labels identify the node and its version.",
        lambda facts: [(tuple(facts.build.values()), 1)], ("version", "engine", "node", "cluster_id"),
    ),
    _gauge("quorate_up", "1 if this node accepts writes, 0 if it is fenced, waits for other nodes, or has left.",
           lambda facts: float(facts.report["state"] == "up")),
    _gauge("quorate_ready", "1 if clients should use this node, as `/readyz` reports.",
           lambda facts: float(not facts.report["not_ready_because"])),
    # Metrics of client requests.
    Series(
        "quorate_requests_total", "counter",
        "Requests that this node coordinated or refused, by kind (get or put; deletes are puts) and result.",
        _read_request_counts, ("kind", "result"),
        "`unavailable`: too few replicas are reachable. `overloaded`: the node sheds load. `unknown`: writes timed out "
        "and may have been done. `siblings`: reads found concurrent values, which clients should merge.",
    ),
    Series(
        "quorate_request_seconds", "histogram",
        "Time from when the coordinator receives a request to its answer, including the wait for the quorum.",
        _read_latencies, ("kind",),
    ),
    _report_gauge("quorate_requests_in_flight", "in_flight_requests", "Requests that are waiting for their quorum."),
    _report_gauge("quorate_requests_in_flight_max", "requests_in_flight_max",
                  "While clients wait for their turn, the requests that may be in flight, which adapts to the node's "
                  "rate. Otherwise the fixed limit above which the node refuses requests."),
    _counter("quorate_requests_shed_total", "requests_shed",
             "Requests refused because they had waited too long for a busy node, or too many were in flight."),
    _gauge("quorate_overloaded", "1 while clients keep giving up, being refused, or waiting long for this busy node.",
           lambda facts: int(facts.report["overload"]["is_overloaded"]), "`quorate status` shows who sends the load."),
    Series("quorate_overloaded_seconds_total", "counter",
           "Time for which the node was overloaded, including peaks between two scrapes.",
           _single_sample_reader(lambda facts: facts.report["overload"]["overloaded_s"])),
    _gauge("quorate_clients_waiting", "Connections that wait for their turn on a busy node.",
           lambda facts: facts.report["overload"]["waiting"], "Above 0 is normal during an import."),
    Series("quorate_clients_gave_up_total", "counter",
           "Clients that closed their connection while waiting for a reply or to be accepted, as after a timeout.",
           _single_sample_reader(lambda facts: facts.report["overload"]["gave_up"]), (),
           "Growing on a node that is not overloaded: a fault delays requests, or the timeouts are too short."),
    _report_gauge("quorate_clients_held_bytes", "clients_held_bytes",
                  "Memory that requests and responses of clients take up. Connections with up to 32 KiB do not count.",
              "Near `quorate_clients_held_bytes_max`: clients send or read large values slowly, or too many at once."),
    _report_gauge("quorate_clients_held_bytes_max", "clients_held_bytes_max", "Limit for all clients together."),
    _counter("quorate_clients_closed_for_memory_total", "clients_closed_for_memory",
             "Connections closed because others needed their memory."),
    _counter("quorate_strangers_dropped_total", "strangers_dropped",
             "Connections closed before they had authenticated, because there were too many.",
             "Growing: something opens connections and does not use them. Check who can reach the ports."),
    _counter("quorate_published_messages_dropped_total", "published_messages_dropped",
             "Published messages that were not sent, because a node receives too slowly, or they are too large."),
    _counter("quorate_subscribers_dropped_total", "subscribers_dropped",
             "Subscribers disconnected because they did not read their messages."),
    _counter("quorate_forwards_total", "forwards", "Requests forwarded to a replica, because this node is not one.",
             "Most requests: clients do not know the ring. Use a cluster client."),
    _counter("quorate_writes_combined_total", "writes_combined",
             "SETs and DELs of a hot key that were answered together with a concurrent one, and not sent themselves.",
             "Many: clients compete for one key. `quorate top` names it."),
    _counter("quorate_reads_hedged_total", "reads_hedged", "Hedged reads: one more replica was asked early.",
             "Near 5% of the reads, the limit: one replica is slow. See `quorate_peer_latency_seconds`."),
    _counter("quorate_reads_retried_total", "reads_retried", "Reads that asked another replica after a timeout."),
    _counter("quorate_read_repairs_total", "read_repairs", "Outdated replicas that a read found and updated."),
    _counter("quorate_writes_to_fallbacks_total", "writes_to_fallbacks",
             "Replicas that did not answer a write, so that a fallback took it."),
    _counter("quorate_requests_begun_again_total", "requests_begun_again", "Requests restarted by a new ring."),
    _counter("quorate_get_conflicts_total", "resp_get_conflict",
             "Redis reads that found siblings, and returned the newest or failed.",
             "Growing: merge siblings with KV.GET, or set `conflicts=lww`."),
    # Metrics of buckets and users.
    _bucket_gauge("quorate_bucket_keys", "keys", "Live keys in the whole cluster."),
    _bucket_gauge("quorate_bucket_live_bytes", "live_bytes", "One copy of the live keys in the whole cluster."),
    _bucket_gauge("quorate_bucket_dead_bytes", "dead_bytes", "One copy of the stored deleted and expired keys."),
    _bucket_gauge("quorate_bucket_limit_bytes", "max_size", "The bucket's `max_size`, or `maxmemory`."),
    _bucket_gauge("quorate_bucket_unevictable_bytes", "unevictable_bytes", "Live keys that eviction spares."),
    Series("quorate_bucket_used_fraction", "gauge", "Live bytes as a share of the limit.", _read_used_fractions,
           ("bucket", "when_full")),
    _usage_counter("quorate_bucket_reads_total", "bucket", "reads", "Read commands, estimated from a sample."),
    _usage_counter("quorate_bucket_writes_total", "bucket", "writes", "Write commands, estimated from a sample."),
    _usage_counter("quorate_bucket_written_bytes_total", "bucket", "written_bytes",
                   "Estimated size of the write commands, including refused ones."),
    _usage_counter("quorate_bucket_evictions_total", "bucket", "evictions", "Keys that this node has evicted."),
    _usage_counter("quorate_bucket_refusals_total", "bucket", "refusals", "Writes refused at a limit on size."),
    _usage_counter("quorate_user_commands_total", "user", "commands",
                   "Redis commands, DynamoDB requests, and HTTP requests for data."),
    _usage_counter("quorate_user_received_bytes_total", "user", "received_bytes",
                   "Size of the user's requests, without HTTP headers."),
    _usage_counter("quorate_user_sent_bytes_total", "user", "sent_bytes", "Size of the replies, without HTTP headers."),
    _usage_counter("quorate_user_wait_seconds_total", "user", "waited_ms",
                   "Time that the user's connections have waited because the node was busy.", 0.001),
    Series("quorate_user_overload_fraction", "gauge",
           "The heaviest users' shares of the requests that run or wait; absent unless the node is overloaded.",
           lambda facts: [((user,), share) for user, share in facts.usage.overload_shares.items()], ("user",)),
    # Metrics of the DynamoDB API.
    _counter("quorate_dynamodb_requests_total", "dynamodb_requests",
             "Requests to DynamoDB's API that this node has answered."),
    _counter("quorate_dynamodb_refusals_total", "dynamodb_refusals",
             "Of those, replies with a status of 4xx, including failed conditions."),
    _counter("quorate_dynamodb_failures_total", "dynamodb_failures", "Of those, replies with a status of 5xx."),
    _counter("quorate_dynamodb_expired_items_total", "dynamodb_expired_items",
             "Items that this node has deleted because their time to live had passed."),
    # Metrics of transactions.
    _counter("quorate_transaction_commits_total", "transaction_commits",
             "Transactions, scripts and commands on lists or on several keys that this node has completed."),
    _counter("quorate_transactions_declined_total", "transactions_declined",
             "Transactions that a leader has declined to run, and that ran on the client's node instead."),
    _counter("quorate_transaction_retries_total", "transaction_retries",
             "Attempts that were repeated, because another client wrote a key first or a node failed.",
             "Near the number of commits: many clients write the same keys."),
    _counter("quorate_transaction_aborts_total", "transaction_aborts",
             "Transactions that failed, or did nothing because a watched key had changed."),
    _gauge("quorate_open_intents", "Keys on this node that an unfinished transaction holds.",
           lambda facts: facts.report.get("open_intents", 0),
           "Above 0 without load: a majority of some key's replicas is unreachable. See `quorate status`."),
    _gauge("quorate_groups_led", "Replica groups of `conflicts=none` keys that this node leads.",
           lambda facts: len(facts.report.get("groups", {}).get("leading", ()))),
    _counter("quorate_group_takeovers_total", "group_takeovers", "Times that this node began to lead a replica group.",
             "Rising without restarts or changes of the ring: a node or link keeps failing."),
    _counter("quorate_leased_reads_total", "leased_reads",
             "Gets and batches of reads that this node has served alone, under a leader's lease (`read_lease`)."),
    _counter("quorate_large_commits_total", "large_commits",
             "Large transactions that this node, as a leader, has committed in one log entry instead of with intents."),
    _counter("quorate_intents_recovered_total", "intents_recovered",
             "Intents of dead or stalled coordinators that this node has resolved in the background."),
    # Metrics of hinted handoff.
    Series(
        "quorate_hints", "gauge", "Hints on this node, by the replica that they are for.",
        _hints_per_replica_reader("hints"), ("home",),
    ),
    Series("quorate_hints_bytes", "gauge", "Size of these hints.", _hints_per_replica_reader("bytes"), ("home",)),
    _gauge("quorate_hints_bytes_max", "Limit for all hints together.",
           lambda facts: facts.report["hints"]["bytes_max"],
           "When the sum reaches it, new hints are refused, and anti-entropy repairs the replicas instead."),
    _counter("quorate_hints_delivered_total", "hints_delivered", "Hints delivered to their replica."),
    _counter("quorate_hints_redirected_total", "hints_redirected",
             "Hints given to the other replicas because theirs was away for too long."),
    _counter("quorate_hints_lost_total", "hints_lost", "Hints that could not be kept."),
    _gauge("quorate_single_copy_writes", "Writes that this node has accepted alone, and that no other host has yet.",
           lambda facts: facts.report.get("single_copy_writes", 0)),
    # Metrics of cross-region replication.
    Series(
        "quorate_region_lag_seconds", "gauge",
        "How far another region is behind the writes of this node; absent in clusters with one region.",
        _per_region_reader(_lag_s), ("region",),
    ),
    Series(
        "quorate_region_hints", "gauge", "Hints on this node for all nodes of another region.",
        _per_region_reader(lambda behind: behind["hints"]), ("region",),
    ),
    # Metrics of anti-entropy and other repairs.
    _counter("quorate_anti_entropy_exchanges_total", "exchanges", "Exchanges that this node started."),
    _counter("quorate_anti_entropy_exchanges_failed_total", "exchanges_given_up", "Exchanges that did not finish."),
    _counter("quorate_anti_entropy_partitions_total", "partitions_compared", "Partitions compared."),
    _counter("quorate_anti_entropy_partitions_differing_total", "partitions_differing", "Partitions that differed."),
    _counter("quorate_anti_entropy_received_records_total", "records_received_in_repair", "Records received in repair.",
             "Growing constantly: replicas keep diverging. Check clocks, disks and the log."),
    _counter("quorate_anti_entropy_sent_records_total", "records_sent_in_repair", "Records sent in repair."),
    _counter("quorate_anti_entropy_bytes_total", "exchange_bytes", "Payload of exchanges."),
    _gauge("quorate_anti_entropy_age_seconds",
           "Age of the least recent comparison of any partition; absent until all were compared.",
           lambda facts: facts.report["anti_entropy"]["all_compared_within_s"]),
    _gauge("quorate_anti_entropy_partitions_uncompared", "Partitions that were not compared since this node started.",
           _partitions_uncompared),
    _gauge("quorate_trees_being_built", "Hash trees that are still being built.", _trees_being_built),
    _gauge("quorate_damaged_records", "Records with a wrong checksum that are not restored yet.",
           lambda facts: facts.report["trees"]["damaged_records"]),
    _gauge("quorate_store_damaged", "1 from when a damaged file is found until the store has healed.",
           lambda facts: int(bool(facts.report.get("store_damage")))),
    _gauge("quorate_store_rebuilt_seconds",
           "When this process last rebuilt a damaged store, in seconds since 1970; absent if it never has.",
           lambda facts: facts.store_rebuilt_s),
    _counter("quorate_collected_records_total", "records_collected", "Tombstones and expired records removed."),
    _counter("quorate_expired_values_deleted_total", "expired_values_deleted",
             "Keys whose expired values or hash fields this node has deleted."),
    _counter("quorate_expired_values_postponed_total", "expired_values_postponed",
             "Deletes of expired values that had to wait, usually for a replica that may have extended the TTL."),
    _gauge("quorate_removal_backlog_records",
           "Tombstones and expired records that should have been removed by now. A key counts on its first replica "
           "only.", lambda facts: facts.report.get("sweep", {}).get("backlog", 0)),
    _gauge("quorate_removal_waiting_records",
           "Tombstones and expired records that all members have confirmed once. They are removed three minutes later.",
           lambda facts: facts.report.get("sweep", {}).get("records_waiting", 0)),
    _counter("quorate_collections_without_proof_total", "collections_without_proof",
             "Batches of tombstones that could not be removed because a member did not confirm."),
    _counter("quorate_missed_collections_total", "collections_missed_here",
             "Partitions in which this store was older than its peers and had to be compared.",
             "Above 0: the node's disk was restored from a snapshot or a copy."),
    # Metrics of the ring and its members.
    _report_gauge("quorate_ring_version", "ring_version", "Version of the ring that this node uses."),
    _report_gauge("quorate_feature_level", "feature_level", "Feature level of the cluster, as this node knows it."),
    _gauge("quorate_partitions_owned", "Partitions whose first replica is on this node.",
           lambda facts: facts.partitions_owned),
    _gauge("quorate_members", "Members of the cluster.", lambda facts: facts.members),
    Series("quorate_peer_up", "gauge", "1 if the peer is up, as seen by this node.", _read_peer_states, ("peer",)),
    Series("quorate_peer_latency_seconds", "gauge", "Smoothed response time of the peer.",
           lambda facts: [((name,), peer["latency_ms"] / 1000) for name, peer in facts.report["peers"].items()],
           ("peer",)),
    _report_gauge("quorate_partitions_being_filled", "partitions_being_filled",
                  "Partitions whose copy on this node is incomplete."),
    _gauge("quorate_change_in_progress", "1 while a change of members or buckets runs or waits.",
           lambda facts: float(facts.report.get("change_in_progress", False))),
    _gauge("quorate_transfer_partitions_left", "Partitions still to be received for the current change.",
           lambda facts: facts.report["transfer"].get("partitions_left", 0)),
    _gauge("quorate_transfer_received_bytes", "Data received for the current change.",
           lambda facts: facts.report["transfer"].get("received_bytes", 0)),
    # Metrics of logins.
    _counter("quorate_logins_total", "logins_accepted", "Connections that have logged in."),
    _counter("quorate_logins_refused_total", "logins_refused", "Logins that were refused."),
    _counter("quorate_requests_denied_total", "requests_denied", "Requests for which the user has no right."),
    _counter("quorate_operator_actions_total", "operator_actions", "Actions of operators, as in the audit log."),
    Series("quorate_log_lines_dropped_total", "counter", "Lines that the log, including the audit log, could not take.",
           _single_sample_reader(lambda facts: facts.log_lines_dropped)),
    # Metrics of the disk and the process.
    _report_gauge("quorate_storage_bytes", "data_bytes", "Approximate size of the records on disk."),
    _gauge("quorate_live_bytes", "Live keys on this node, before compression.",
           lambda facts: facts.report.get("live_bytes")),
    _gauge("quorate_dead_bytes", "Deleted and expired keys that this node still stores, before compression.",
           lambda facts: facts.report.get("dead_bytes")),
    _gauge("quorate_disk_used_bytes", "Size of the store's tables and logs, including garbage.",
           lambda facts: facts.disk_bytes,
           "Far above `quorate_storage_bytes` for hours: run `quorate compact`."),
    Series("quorate_compactions_total", "counter", "Compactions to free disk space, automatic or requested.",
           _single_sample_reader(lambda facts: facts.compactions)),
    Series("quorate_loop_disk_wait_seconds_total", "counter", "Time for which reads of the disk held up all requests.",
           _single_sample_reader(lambda facts: facts.report["disk_wait_s"])),
    _gauge("quorate_disk_sync_seconds", "Mean time of recent syncs, or the age of an unfinished one. 0 below 20 ms.",
           lambda facts: facts.report["sync_ms"] / 1000),
    _gauge("quorate_disk_slow", "1 if the disk syncs far more slowly than those of the other hosts, but does not hang.",
           lambda facts: float(facts.report["disk_state"] == "slow")),
    _gauge("quorate_disk_hung", "1 if the disk hangs, so that the node is not ready.",
           lambda facts: float(facts.report["disk_state"] == "hung")),
    _gauge("quorate_disk_errors", "1 if reads of the disk keep failing, or a write has failed.",
           lambda facts: float(facts.report["disk_state"] in ("unreadable", "unwritable"))),
    _gauge("quorate_host_far", "1 if the host has handed over its leads, because it is far from the others.",
           lambda facts: float(facts.report.get("is_far", False))),
    _counter("quorate_cold_reads_total", "cold_reads", "Reads that ran in threads, because the disk is slow."),
    _report_gauge("quorate_disk_free_fraction", "disk_free_fraction", "Free share of the file system."),
    _gauge("quorate_disk_writable_fraction", "Share of the file system that can still fill before writes are refused.",
           lambda facts: facts.disk_writable_fraction),
    _gauge("quorate_last_backup_seconds",
           "When the last good backup began, in seconds since 1970; absent before the first. Survives restarts.",
           lambda facts: facts.report.get("last_backup_s")),
    _gauge("quorate_unfinished_restores", "Restores that are running, or were interrupted.",
           lambda facts: facts.report.get("unfinished_restores", 0)),
    _gauge("quorate_history_latest_seconds",
           "The latest second that `restore --to` can load for all buckets, in seconds since 1970, or 0. Absent "
           "without a history.",
           lambda facts: facts.report["history"].get("complete_s", facts.report["history"]["latest_s"] or 0)
           if "history" in facts.report else None),
    _gauge("quorate_history_spool_bytes", "Changes that wait on this node's disk to be archived.",
           lambda facts: facts.report.get("history", {}).get("spooled_bytes")),
    _counter("quorate_auto_replacements_total", "auto_replacements",
             "Plans that this node has begun automatically, to replace or remove a dead host."),
    _gauge("quorate_last_auto_replacement_seconds",
           "When the last such plan began, in seconds since 1970; absent if none has since the delay was set.",
           lambda facts: facts.report["auto_replace"]["last_began_s"]),
    _gauge("quorate_auto_replace_blocked", "1 on one node while a silent host cannot be replaced automatically.",
           lambda facts: int(facts.report["auto_replace"]["is_blocked"]), "`quorate status` gives the reason."),
    Series("quorate_spares", "gauge", "Spare hosts, by state: `ready` or `down`.",
           lambda facts: [((state,), facts.report["auto_replace"][f"spares_{state}"]) for state in ("ready", "down")],
           ("state",)),
    Series("quorate_connections", "gauge", "Connected clients, by interface.",
           lambda facts: [((interface,), count) for interface, count in facts.connections.items()], ("interface",)),
    _gauge("quorate_connections_unencrypted", "Connected clients without TLS.", lambda facts: facts.unencrypted,
           "With `tls_optional`: 0 on all nodes means that all clients were switched to TLS."),
    _gauge("quorate_certificate_expires_seconds",
           "When the certificate for clients expires, in seconds since 1970; absent without TLS.",
           lambda facts: facts.certificate_expires_s),
    _gauge("quorate_peer_certificate_expires_seconds",
           "When `peer_certificate` expires, in seconds since 1970; absent if it is not set.",
           lambda facts: facts.peer_certificate_expires_s),
    _gauge("quorate_peer_connections", "Members that this node is connected to.",
           lambda facts: len(facts.report["connected_to"])),
    Series("quorate_loop_lag_seconds", "histogram", "Delay of the event loop, measured ten times a second.",
           lambda facts: [((), facts.loop_lag)]),
    _counter("quorate_stalls_total", "own_stalls", "Times that this process was suspended for long enough to notice."),
    _gauge("quorate_time_seconds", "The clock of the machine, in seconds since 1970.", lambda _: time.time()),
    _report_gauge("quorate_uptime_seconds", "uptime_s", "Time since this process started."),
    # One labelled metric exports all of the node's counters.
    Series("quorate_events_total", "counter", "All counters in `quorate status --json`, by name.",
           lambda facts: [((event,), count) for event, count in facts.report["counters"].items()], ("event",)),
)  # fmt: skip


class Metrics(Collector):
    """Produces the response to `GET /metrics`, and calls `facts` once for each scrape.

    It is a custom collector, because the library's own counters take a lock for every increment.
    """

    def __init__(self, facts: Callable[[], NodeFacts]) -> None:
        self._gather_facts = facts
        self._usage = UsageTotals()
        self._registry = CollectorRegistry(auto_describe=False)  # Otherwise registering would scrape the node.
        self._registry.register(self)
        ProcessCollector(registry=self._registry)
        GCCollector(registry=self._registry)

    def collect(self) -> Iterator[Metric]:
        facts = replace(self._gather_facts(), usage=self._usage)
        families = (_build_metric_family(series, facts) for series in SERIES)
        return (family for family in families if family.samples or not family.name.startswith(REGION_SERIES_PREFIX))

    def scrape(self, usage: UsageTotals | None = None) -> tuple[str, bytes]:
        """Return the content type and the body of the response."""
        self._usage = usage or UsageTotals()
        return CONTENT_TYPE_LATEST, generate_latest(self._registry)


def _build_metric_family(series: Series, facts: NodeFacts) -> Metric:
    if series.kind == "histogram":
        histograms = HistogramMetricFamily(series.name, series.help, labels=series.labels)
        for labels, histogram in series.read(facts):
            histograms.add_metric(labels, _cumulative_buckets(histogram), histogram.sum_ms / 1000)
        return histograms
    kind = CounterMetricFamily if series.kind == "counter" else GaugeMetricFamily
    family = kind(series.name, series.help, labels=series.labels)
    for labels, value in series.read(facts):
        family.add_metric(labels, value)
    return family


def _cumulative_buckets(histogram: LatencyHistogram) -> list[tuple[str, float]]:
    """Convert `histogram` to Prometheus buckets: each upper bound in seconds, and the number of requests within it."""
    return list(zip([*_BUCKET_BOUND_LABELS, "+Inf"], accumulate(histogram.counts), strict=True))
