"""The bounds of every queue, buffer, retry and wait, in one place.

The unit comes last in each name. Limits on keys and values apply only to clients' requests, never to repair or
transfers: a record that was once accepted must always be able to travel. An *element* is one member or field of a
collection. A large collection is stored outside its record, in a tree of *pages* (`node.pages`).
"""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# Keys, values and collections.
COMMAND_ARGUMENTS_MAX: Final = 256 * KIB
KEY_BYTES_MAX: Final = 4 * KIB
"""Room for a long URL, which some caches use as a key."""
BUCKET_NAME_BYTES_MAX: Final = 64
VALUE_BYTES_MAX_DEFAULT: Final = 8 * MIB
VALUE_BYTES_CEILING: Final = 16 * MIB
"""The largest `value_bytes_max` that an operator may configure."""
RECORD_BYTES_MAX: Final = 20 * MIB
"""The size of all siblings of a key together. A put that grows a record beyond it is refused, but a merge never is."""
ELEMENT_NAME_BYTES_MAX: Final = 64 * KIB
"""The size of a hash's field name or a set's member."""
ELEMENTS_MAX: Final = 100_000
"""The most elements that a client may write at once, or keep in a collection without pages. Merges may exceed it."""
ELEMENTS_BYTES_MAX: Final = 8 * MIB
MEMBERS_PAGED_MAX: Final = 4_000_000
BYTES_PAGED_MAX: Final = 2_048 * MIB
"""The size of a collection that is stored in pages (`node.pages`)."""
COLLECTION_READ_BYTES_MAX: Final = 64 * MIB
"""How much of a paged collection one command may read."""
PAGE_FANOUT: Final = 32
"""The average number of rows in a page."""
PAGE_BYTES_MAX: Final = 32 * MIB
PAGE_CACHE_BYTES: Final = 8 * MIB
"""The cache holds this many bytes of encoded pages. Decoded, they take about five times as much."""
PAGE_LOGS_BYTES_MAX: Final = 32 * MIB
"""The memory for the logs of busy collections (`node.pages.page_log`). Above it, pages are stored immediately."""
PAGE_ENTRY_BYTES_MAX: Final = 64 * KIB
"""The size of one entry in a busy collection's log of changes (`node.pages.page_log`)."""
PAGE_ENTRIES_WAITING_MAX: Final = 256
"""How many page log entries from peers may wait for earlier pages to be fetched. Above this, the oldest is dropped."""
PAGES_KEPT_MS: Final = 5_000
"""Replaced pages stay at least this long, because readers and messages may still refer to them."""
PAGES_STAGED_MS: Final = 300_000
"""How long a node keeps fetched pages while the record that refers to them is not stored yet."""
PAGES_PUSHED_MAX: Final = 4_096
PAGES_PUSHED_BYTES_MAX: Final = 4 * MIB
"""The size of the new pages that are sent ahead of a record. If a write makes more, replicas fetch them."""
PAGES_ASKED_MAX: Final = 128
PAGES_REPLY_BYTES_MAX: Final = MIB
"""The size of one reply with pages. A larger page is sent alone."""
PAGES_TIMEOUT_MS: Final = 5_000
PAGE_FETCHES_MAX: Final = 256
"""For how many keys a node fetches pages at the same time."""
PAGE_FETCHES_WAITING_MAX: Final = 64
"""How many messages about one key may wait for its pages. Above this, the oldest is dropped."""
CONFLICT_SCANS_MAX: Final = 16
"""How many large collections a replica scans at the same time to report a put's conflicts."""
PAGED_KEYS_NOTED_MAX: Final = 16_384
"""For how many keys a node tracks the bytes of pages that it has written."""
CHANGES_MAX: Final = ELEMENTS_MAX + 2
"""The elements that one write changes. It is enough to copy the largest collection and its TTL over another value."""
CHANGES_PER_STEP_MAX: Final = 256
"""A write with more changes is computed in steps, between which other requests run."""
CHANGES_PER_MS_MIN: Final = 2
"""The slowest expected rate of element changes. A large write gets a longer time limit accordingly."""
RANKED_MEMBERS_MIN: Final = 100
"""A sorted set with at least this many members has its order by score cached after a read."""
RANKED_MEMBERS_MAX: Final = 2 * ELEMENTS_MAX
"""The total members of all sorted sets whose order by score is cached. The cache then takes about 70 MiB."""
CHANGES_WAITING_MAX: Final = 1_024
"""How many writes of one key may queue behind the running one. Further ones are refused."""
CONTENT_TYPE_BYTES_MAX: Final = 127
CONTEXT_TOKEN_BYTES_MAX: Final = 8 * KIB
CONTEXT_ENTRIES_MAX: Final = 330
"""The version vector entries in one context token: as many as fit if each takes msgpack's maximum of 18 bytes."""
SIBLINGS_MAX: Final = 100
"""A put that would leave more siblings than this is refused, but a merge never is."""
EXPIRED_STRINGS_MAX: Final = SIBLINGS_MAX // 3
"""How many expired strings a key keeps, as siblings, in case a concurrent extension of their TTL arrives."""
EXPIRED_STRINGS_BYTES_MAX: Final = RECORD_BYTES_MAX * 7 // 8
"""The size of those expired strings and the new value together. The rest of the record is for concurrent writes."""
EXPIRED_SUMS_MAX: Final = 4_096
EXPIRED_SKETCHES_MAX: Final = 400
"""How many expired parts a counter or HyperLogLog keeps, in case a concurrent extension of their TTL arrives."""
ENDED_MAX: Final = 16
"""How many ids of replaced operations a version lists, so that their late retries are ignored. It keeps the latest."""
READ_OPERATIONS_MIN: Final = 4
"""A version lists the ids of at least this many writes that its writer has read, even beyond `ENDED_MAX`."""
RETRIES_MAX: Final = 4_096
"""How many retries a key remembers while a node is unreachable (`node.retries.retention`). Further ones are refused."""
RETRIES_IN_CONTACT_MAX: Final = 2_048
"""How many of the latest retries a key remembers while all nodes seem reachable."""
ENDED_CEILING: Final = 1 << 20
"""The most ids of replaced writes that a stored version can list. Merging concurrent writes adds up their lists."""
DEDUPLICATION_WAIT_MS: Final = 250
"""How long a read waits for members to report which retried writes were replaced (`node.retries.deduplication`)."""
DEDUPLICATION_ASKED_MAX: Final = 1_024
"""How many operation ids one request asks about when it looks for replaced retries (`node.retries.deduplication`)."""
DEDUPLICATION_ANSWERS_MAX: Final = 16_384
"""For how many keys a node remembers which members have already reported their replaced retries."""
DEDUPLICATION_STEP_ROWS: Final = 512
"""How many stored entries about replaced retries the background cleanup reads in one step."""
ARRIVALS_MAX: Final = 4_096
"""For at least this many merged puts, a replica remembers the key's previous version vector (`node.crdt.arrivals`)."""
OPEN_PUT_WAITS_MAX: Final = 2
"""How often a write of elements waits for racing puts before it is applied (`node.crdt.open_puts`)."""
REGISTER_OPERATIONS_MAX: Final = 64
"""How many of its last writes a key of a `conflicts=none` bucket recognises when they are repeated."""

# The client port (RESP).
COMMAND_BYTES_MAX: Final = 64 * MIB
UNAUTHENTICATED_BYTES_MAX: Final = 16 * KIB
PIPELINE_COMMANDS_MAX: Final = 1024
PIPELINE_REQUESTS_MAX: Final = 128
"""How many requests of one connection run at a time. Its further commands wait in the socket."""
PIPELINE_REQUESTS_MIN: Final = 8
"""Replaces `PIPELINE_REQUESTS_MAX` while the node is overloaded."""
PIPELINE_REQUEST_ARGUMENTS: Final = 64
PIPELINE_REQUEST_BYTES: Final = 32 * KIB
"""A larger command counts as several requests, so that fewer run at once and none times out behind the others."""
TRANSACTION_COMMANDS_MAX: Final = 100_000
"""The commands between MULTI and EXEC."""
TRANSACTION_BYTES_MAX: Final = COMMAND_BYTES_MAX
ISOLATED_ATTEMPTS_MAX: Final = 100
"""How often a transaction or script is attempted while other clients keep changing its keys."""
ISOLATED_MS_MAX: Final = 5_000
"""After this time a transaction is not retried. Unless it pops, it also stops waiting for its commit's outcome."""
ISOLATED_TOGETHER_MAX: Final = 128
"""How many transactions and scripts that wait for the same keys are combined into one commit."""
ISOLATED_STEP_MS: Final = 5
"""How long a group of combined transactions may block the event loop. The rest wait for its next iteration."""
CONTENDED_MS: Final = 1_000
"""After a transaction has lost a race for a key, the node's transactions lock that key first for this long."""
CONTENDED_KEYS_MAX: Final = 10_000
"""How many contended keys a node remembers. Above this number, it forgets them all."""
ISOLATED_KEYS_MAX: Final = 10_000
"""The most keys that one transaction or script may use."""
ATOMIC_COMMAND_KEYS_MAX: Final = 1_000
"""An MGET, EXISTS, MSET or DEL with more keys gives way to other writers (`data.transactions.many_keys`)."""
TRANSACTION_REPLIES_BYTES_MAX: Final = COMMAND_BYTES_MAX
"""The replies of one transaction, which are held until it commits."""
TRANSACTION_LOCK_MS: Final = 100
"""How long a contended transaction may lock a key. The time grows with the transaction's keys and its age."""
INTENT_PATIENCE_MS: Final = 400
"""How long a write waits for another client's open transaction before aborting it. A large one gets longer."""
INTENT_WAIT_MS_MAX: Final = 1_500
"""The upper bound to which `TRANSACTION_LOCK_MS` and `INTENT_PATIENCE_MS` can grow."""
COMMIT_MS_MAX: Final = 30_000
"""A transaction that takes longer to prepare its keys does not commit. It is far shorter than a tombstone's life."""
COMMIT_RECORD_KEPT_MS: Final = 20_000
"""How long only the coordinator may remove a transaction's commit record, which it may need to learn the outcome."""
COMMIT_RECORDS_MAX: Final = 1_024
"""How many transactions' commit records one key may hold (`node.transactions.protocol`)."""
COMMIT_NAMES_BYTES_MAX: Final = 4 * MIB
"""The total size of the key names that one transaction writes. Its commit record lists them."""
WATCHED_KEYS_MAX: Final = 1_024
"""The most keys that one client may WATCH."""
SCRIPTS_MAX: Final = 1_000
"""How many Lua scripts a node caches. The least recently used ones are dropped first."""
SCRIPTS_BYTES_MAX: Final = 4 * MIB
"""The total size of the scripts that a node keeps, and so the size of the largest script."""
SCRIPT_TIME_MS_MAX: Final = 10
"""Processor time of a script's first run, without its commands. A script that needs more runs again in steps."""
SCRIPT_COMMANDS_MS_MAX: Final = 50
"""Processor time of all commands that a script calls: enough to delete about a thousand keys."""
SCRIPT_INSTRUCTIONS_MAX: Final = 1_000_000
SCRIPT_LOAD_MS_MAX: Final = 500
"""Processor time to compile a script."""
LONG_SCRIPT_MS_MAX: Final = 5_000
"""A script that runs in steps is stopped when the node has used this much processor time since it began."""
LONG_SCRIPTS_MAX: Final = 4
"""How many scripts a node runs in steps at the same time. Each has a Lua state of its own."""
SCRIPT_MEMORY_BYTES_MAX: Final = 32 * MIB
"""The Lua memory that a script may be using when it calls a command."""
SCRIPT_DATA_BYTES_MAX: Final = 16 * MIB
"""The size of all arguments of a script, and of each reply that it gets."""
SUBSCRIPTIONS_MAX: Final = 8_192
"""The most channels and patterns that one client may subscribe to."""
SUBSCRIPTIONS_BYTES_MAX: Final = 64 * MIB
"""The size of all subscriptions on a node. Each counts `KEY_IN_USE_BYTES` in addition to its name."""
SUBSCRIBER_BYTES_MAX: Final = 32 * MIB
"""A subscriber with more unread bytes than this is disconnected."""
PIPELINE_PATIENCE_MS: Final = 10_000
"""How long a pipelined command waits for an overloaded node."""
BLOCKED_INPUT_BYTES_MAX: Final = 16 * MIB
"""Commands that a client may send behind a blocking pop while it waits; above this it is disconnected."""
WATCH_RENEWAL_MS: Final = 1_000
"""How often a node reads a key that its blocked clients wait for, in case a wake-up message was lost."""
WATCH_WAKE_MS: Final = 100
"""How long a replica waits for a node that it has woken, before it wakes the next one."""
WATCHES_MAX: Final = 100_000
"""How many wake-up requests for blocked clients a replica keeps. Further clients poll every `WATCH_RENEWAL_MS`."""
REQUEUE_MS_MAX: Final = 60_000
"""How long a client waits while the outcome of its pop is unknown. The node then continues alone."""
ABANDONED_POP_MS_MAX: Final = 24 * 60 * 60 * 1000
"""How long a node asks for the outcome of a pop, and tries to requeue an undelivered element."""
ABANDONED_POPS_MAX: Final = 10_000
"""With more pops in flight than this, a node gives up after `REQUEUE_MS_MAX`."""
TAKE_IN_DOUBT_MS_MAX: Final = 5 * 60 * 1000
"""How long a node asks for the outcome of a pop or GETDEL in an always-writable bucket."""
COMPLETION_RANGES_MAX: Final = 200_000
"""How many popped versions a replica remembers, to settle pops whose outcome is unknown (`node.leases.takes`)."""
CLIENT_OUTPUT_BYTES_HIGH: Final = 4 * MIB
CLIENT_OUTPUT_BYTES_LOW: Final = 1 * MIB
CLIENT_CONNECTIONS_MAX: Final = 4096
CLIENT_IDLE_TIMEOUT_MS: Final = 15 * 60 * 1000
AUTHENTICATION_TIMEOUT_MS: Final = 10_000
COMMAND_TIMEOUT_MS: Final = 30_000
"""A connection is closed if a command stays incomplete for this long."""
COMMAND_PROGRESS_BYTES_MIN: Final = 16 * KIB
"""An incomplete command gets more time if at least this much of it has arrived within `COMMAND_TIMEOUT_MS`."""
INLINE_COMMAND_BYTES_MAX: Final = 16 * KIB
CLIENT_HELD_BYTES_MAX: Final = COMMAND_BYTES_MAX
"""A connection stops reading while it holds this much in incoming values and unsent replies."""
CLIENTS_HELD_BYTES_MAX: Final = 256 * MIB
"""Like `CLIENT_HELD_BYTES_MAX`, for all RESP and HTTP connections together (`base.admission.client_memory`)."""
CLIENT_UNCOUNTED_BYTES: Final = 32 * KIB
"""A connection that holds no more than this does not count towards `CLIENTS_HELD_BYTES_MAX`."""
CLIENT_STALLED_MS: Final = 5_000
"""A connection that has freed no memory for this long is closed if others need the memory."""
KEY_IN_USE_BYTES: Final = 256
"""The memory that is counted for each key of a command with several keys."""
CLIENT_NAME_BYTES_MAX: Final = 64
CLIENT_SWEEP_INTERVAL_MS: Final = 500
"""How often the time limits of all connections are checked, and so how exact they are."""
FAN_OUT_REQUESTS_MAX: Final = 64
"""Requests that one command on several keys (MGET, DEL) has in flight at once."""
FAN_OUT_READ_BYTES_MAX: Final = 32 * MIB
"""While running gets hold more than this, a command on several keys sends only one request at a time."""
SCAN_CURSORS_MAX: Final = 1024
"""SCAN positions that a node remembers; the least recently used one is forgotten."""
ERROR_REPLY_BYTES_MAX: Final = 1 * KIB
OPERATION_ID_BYTES_MAX: Final = 64
CLIENT_HANDSHAKE_TIMEOUT_MS: Final = 5_000
"""The time limit for a client's TLS handshake."""
TLS_HANDSHAKES_MAX: Final = 256
"""The unfinished TLS handshakes on one port. Above this number, the oldest is closed. Each can take 450 KiB."""
TLS_STRANGER_BYTES: Final = 16 * KIB
"""The receive buffer of a TLS client that has not authenticated."""
TLS_RECEIVE_BYTES: Final = 1 * MIB
"""The receive buffer of an authenticated TLS client."""
CLIENT_GOODBYE_TIMEOUT_MS: Final = COMMAND_TIMEOUT_MS
"""How long a closed TLS connection may take to send its remaining data and get the client's confirmation."""

# The HTTP port. The limits of the client port apply unless there is one here.
HTTP_CONNECTIONS_MAX: Final = 1_024
HTTP_HEAD_BYTES_MAX: Final = UNAUTHENTICATED_BYTES_MAX
"""The size of a request line with all header fields. A node keeps no more for a client that has not authenticated."""
HTTP_LINE_BYTES_MAX: Final = 14 * KIB
"""Room for the longest key with each byte escaped."""
HTTP_FIELD_BYTES_MAX: Final = CONTEXT_TOKEN_BYTES_MAX + KIB
HTTP_FIELDS_MAX: Final = 64
HTTP_DOCUMENT_BYTES_MAX: Final = 256 * KIB
"""The size of a request's JSON document."""
HTTP_PIECE_BYTES: Final = 128 * KIB
"""A larger value is sent in pieces of this size, each when the client has read the previous ones."""

# The peer port.
FRAME_BYTES_MAX: Final = 128 * MIB
"""The largest frame. It fits a record that merges six sides of a network partition, each at `RECORD_BYTES_MAX`."""
HANDSHAKE_FRAME_BYTES_MAX: Final = 4 * KIB
HANDSHAKE_TIMEOUT_MS: Final = 5_000
PEER_PING_INTERVAL_MS: Final = 250
PEER_SILENCE_TIMEOUT_MS: Final = 1_500
PEER_OUTPUT_BYTES_MAX: Final = 192 * MIB
PUBLISHED_WAITING_BYTES_MAX: Final = 16 * MIB
"""If more bytes than this are queued for a peer, Pub/Sub messages to it are dropped."""
PEER_CONNECTIONS_MAX: Final = 1024
RECONNECT_DELAY_MIN_MS: Final = 50
RECONNECT_DELAY_MAX_MS: Final = 1_000
PEER_DIAL_BACK_INTERVAL_MS: Final = 5_000
"""How often a node dials a peer that should have dialled it."""
DISPLACED_AFTER_MS: Final = 3_000
"""A node exits if, for this long, its peers report that another process has its identity."""
PEER_CLOSE_TIMEOUT_MS: Final = 1_000
"""How long a stopping node tries to send what it has queued for its peers."""
PEER_REFUSALS_REMEMBERED_MAX: Final = 256
"""How many refusals of peers a node remembers, so that it logs each only once."""
CANDIDATE_CONNECTIONS_MAX: Final = 64
"""The connections of nodes that ask to join. Above this number the oldest is closed, and that node asks again."""
CANDIDACY_INTERVAL_MS: Final = 1_000
CANDIDACY_TIMEOUT_MS: Final = 5_000
"""How long a joining node waits for one member's answer, including the connection and handshake."""
CLUSTER_ASK_TIMEOUT_MS: Final = 2_000
"""How long a starting member waits for the node at `--join` to name its cluster."""
CANDIDACY_MEMBERS_MAX: Final = 64
"""How many members a joining node asks in one round."""

# Requests.
REQUEST_TIMEOUT_DEFAULT_MS: Final = 1_000
ATTEMPT_FIRST: Final = 1_000
ATTEMPT_MAX: Final = 1_000_000
ATTEMPT_STEP_MS: Final = 100
"""A client's attempt number above `ATTEMPT_FIRST` encodes the time since the write's first attempt, in this unit."""
REQUEST_TIMEOUT_MAX_MS: Final = 60_000
BYTES_PER_MS_MIN: Final = 8 * KIB
"""The slowest transfer rate that is expected. A request with a large record gets more time accordingly."""
IN_FLIGHT_REQUESTS_MAX: Final = 8_192
IN_FLIGHT_BYTES_MAX: Final = 256 * MIB
LIST_PAGE_KEYS_MAX: Final = 1_000
LIST_PAGE_MS: Final = 200
"""A page of keys ends after this long even if it is not full, so tombstones cannot make a listing time out."""
LISTED_RECORDS_MAX: Final = 512
"""How many records, live or dead, a replica examines for one answer to a listing."""
LISTED_BYTES_MAX: Final = 4 * MIB
"""The size of the records examined for one answer. A larger record is examined alone."""
LISTED_READS_MAX: Final = 64
"""How many keys a listing reads at a time where replicas differ."""
RANGE_BYTES_MAX: Final = MIB
"""A page of a key listing that includes values ends when it reaches this size."""

# The Python clients.
SEEDS_MAX: Final = 64
TLS_PATIENCE_MS: Final = 1_000
"""How long an asynchronous client continues a TLS handshake, even if the call that needed it has given up."""
CONNECTIONS_PER_NODE: Final = 3
"""An asynchronous client's connections to one node. Each carries many requests; more open only if one stalls."""
HELD_UP_AFTER_MS: Final = 40
NODE_SILENT_AFTER_MS: Final = 25
"""A node that owes replies and has sent nothing for this long counts as slow, whatever its earlier latency."""
SOCKETS_PER_NODE_MAX: Final = 32
"""A synchronous client's connections to one node. Each carries one request at a time."""
CALLS_IN_FLIGHT_MAX: Final = 256
CALLS_WAITING_MAX: Final = 65_536
"""The calls of an asynchronous client that may wait for a free slot. Further ones are refused."""
CALL_WAITING_MAX_MS: Final = REQUEST_TIMEOUT_MAX_MS
"""How long a call may wait for a free slot."""
ATTEMPTS_PER_ROUND_MAX: Final = 6
"""How many nodes a client's call tries in turn before it pauses."""
ATTEMPT_TIMEOUT_MIN_MS: Final = 50
SEED_TIMEOUT_MIN_MS: Final = 200
"""How long a connecting client waits for each of several seeds. The time doubles in each further round."""
RETRY_TOKENS_MAX: Final = 512
RETRY_TOKENS_PER_CALL: Final = 0.1
"""Retries may add a tenth to the load in the long run, and one burst after a node's death."""
RETRY_TOKENS_PER_S: Final = 20
"""A steady trickle of retries, so that the client notices a recovered cluster even when its budget is spent."""
RETRY_DELAY_MIN_MS: Final = 25
RETRY_DELAY_MAX_MS: Final = 500
"""The longest pause between two rounds of attempts of one call."""
CONTENTION_DELAY_MIN_MS: Final = 2
CONTENTION_DELAY_MAX_MS: Final = 100
"""The longest pause before a client repeats a write that lost a race, or asks for a held lock again."""
RING_POLL_INTERVAL_MS: Final = 5_000
PROBE_TIMEOUT_MS: Final = 250
LOGIN_PATIENCE_MS: Final = 2_000
"""How long a newly connected client waits while a node checks its password."""
LOGIN_INTERVAL_MS: Final = 5_000
"""After a refused login, a client waits this long to try that node again, because nodes throttle repeated failures."""
CONNECTION_SILENCE_MS: Final = 2_000
"""A connection is closed if a reply is this much later than its time limit."""
REPLY_BYTES_MAX: Final = SIBLINGS_MAX * VALUE_BYTES_MAX_DEFAULT + MIB

# Hints.
HINTS_BYTES_MAX: Final = 1024 * MIB
HINT_REDIRECT_MS: Final = 3 * 3_600_000
"""If a replica is unreachable for longer, its hints are delivered to the other replicas."""
HINTS_BYTES_IN_FLIGHT_MAX: Final = 16 * MIB
"""The size of the hints on their way to one replica. A larger hint is sent alone."""
HINTS_IN_FLIGHT_MAX: Final = 64
"""How many hints may be in flight to one replica. It is low because many nodes deliver at once after an outage."""

# Between regions.
CROSS_REGION_BYTES_MAX: Final = 64 * MIB
"""The size of the writes on their way to other regions. Further writes become hints immediately."""

# Anti-entropy.
ANTI_ENTROPY_INTERVAL_MS: Final = 10_000
EXCHANGE_KEYS_MAX: Final = 512
"""How many keys one anti-entropy request lists."""
EXCHANGE_RECORDS_MAX: Final = 32
"""The records in one answer. Storing them delays the replica's clients by a fraction of a millisecond."""
EXCHANGE_BYTES_MAX: Final = MIB
"""The size of the records in one answer, and of the writes in flight. A larger record is sent alone."""
EXCHANGE_RECORD_BYTES_MAX: Final = FRAME_BYTES_MAX - 4 * MIB
"""A larger record fits in no frame, and cannot be repaired."""
EXCHANGE_SCANNED_RECORDS_MAX: Final = 4_096
"""How many records each side examines for one request, spread over iterations of the event loop."""
EXCHANGE_RECORDS_PER_OPERATION: Final = 4
"""In the budget for background work, this many exchanged records cost as much as one delivered hint."""
EXCHANGE_WRITES_IN_FLIGHT_MAX: Final = 32
EXCHANGE_RECORDS_HELD_MAX_MS: Final = 60_000
"""A peer's records are dropped if not stored within this time: tombstones that cover them may be gone by then."""
EXCHANGE_ANSWERS_MAX: Final = 64
"""How many anti-entropy requests a node works on at a time. It refuses further ones as overloaded."""
BLOCK_RECORDS_MAX: Final = 256
BLOCK_BYTES_MAX: Final = 256 * KIB
"""Bootstrap and restore copy records in blocks, which end at either limit. Storing one takes 1 to 2 ms."""
BLOCKS_WAITING_MAX: Final = 64
"""How many blocks of restored records a replica works on at a time."""
TRANSFER_PERCENT_DEFAULT: Final = 40
TRANSFER_PERCENT_MIN: Final = 5
"""The least share of time for bootstrap and restore. With less, blocks could wait until their senders time out."""
SCAN_CHUNK_RECORDS: Final = 64
SCAN_CHUNK_BYTES: Final = 2 * MIB
"""A background scan stops at either limit, and continues in the next iteration of the event loop."""
SCAN_RECORDS_PER_OPERATION: Final = 64
"""In the budget for background work, this many scanned records cost as much as one sent record."""

# Backups.
BACKUP_BYTES_PER_S_MAX: Final = 256 * MIB
"""How fast a node reads its part of a backup."""
BACKUP_FREE_FRACTION_MIN: Final = 0.05
"""The share of the backup's disk that must stay free. It exceeds a node's own minimum, as they may share the disk."""
BACKUP_DRAIN_MS_MAX: Final = 1_000
"""How long a backup waits for the commits in flight."""
BACKUP_PAUSE_LEASE_MS: Final = 5_000
"""Paused transactions resume if `quorate backup` has not renewed the pause for this long."""
RESTORE_BATCH_RECORDS_MAX: Final = BLOCK_RECORDS_MAX
RESTORE_BATCH_BYTES_MAX: Final = MIB
"""The size of the records that one command restores. A larger record is sent alone."""
RESTORE_RECORD_BYTES_MAX: Final = COMMAND_BYTES_MAX - 64 * KIB
"""A larger record fits into no command. Only siblings from several sides of a partition can grow so large."""
RESTORE_BATCHES_MAX: Final = 16
"""How many restore commands a node works on at a time."""

# Merkle trees.
DAMAGED_KEYS_MAX: Final = 16_384
"""How many damaged records a node remembers. Reading a forgotten one again rebuilds its partition's tree."""

# Garbage collection of tombstones and expired values. A background scan (the *sweep*) finds them. The replicas confirm
# each batch, and remove it after a wait (`node.tombstones.rules`).
COLLECT_ENTRIES_MAX: Final = 256
"""The most keys that one garbage collection message may name."""
COLLECT_BATCH_ENTRIES: Final = 256
"""How many keys this node puts into one garbage collection message. A replica reads them without yielding."""
COLLECT_READS_MAX: Final = 32
"""How many records of a garbage collection batch a replica holds in memory at a time."""
COLLECT_BATCHES_IN_FLIGHT_MAX: Final = 16
"""How many batches of tombstones a node asks replicas to confirm, or to remove, at a time."""
COLLECT_WAITING_BYTES_MAX: Final = 128 * MIB
"""The compressed size of the confirmed tombstone batches that await removal. At this limit, the scan pauses."""
COLLECT_ATTEMPTS_MAX: Final = 3
COLLECT_PROOFS_REMEMBERED_MAX: Final = 262_144
"""How many confirmed batches of tombstones, from all members together, a node remembers."""
HOLDS_ENTRIES_MAX: Final = 256
"""How many records a former replica checks in one request before it deletes them."""
COLLECT_TIMEOUT_MS: Final = 10_000
COLLECT_QUIET_MS: Final = 2 * REQUEST_TIMEOUT_MAX_MS + 60_000
"""The wait between confirming a tombstone and removing it. It exceeds the time for which any message can carry the old
value, including a read repair that starts at its read's deadline."""
SWEEP_INTERVAL_MIN_MS: Final = 60_000
SWEEP_CHUNK_RECORDS: Final = 256
SWEEP_PAUSE_MS: Final = 50.0
"""The longest pause between two chunks of the scan for tombstones. A large store pauses less, to finish in time."""
SWEEP_RECORDS_PER_S: Final = 1_000
"""If a short `grace_ms` would make scans for tombstones average more, they are spaced out, up to `COLLECT_QUIET_MS`."""

# Disk space.
COMPACTION_CHECK_INTERVAL_MS: Final = 5_000
COMPACTION_GARBAGE_BYTES_MIN: Final = 16 * MIB
"""Less garbage than this starts no compaction."""
COMPACTION_REST_FACTOR: Final = 4
"""After an automatic compaction, the next one waits for this many times its duration."""
LOG_BYTES_IDLE_MAX: Final = 8 * MIB
"""The size of the engine's write-ahead log above which a node with few writes flushes its memtables."""
LOG_BYTES_BUSY_MAX: Final = 160 * MIB
"""Replaces `LOG_BYTES_IDLE_MAX` on a busy node."""

# Estimates of stale reads.
STALENESS_GENERATION_MS: Final = 60_000
"""Estimates use the requests of the last one or two such periods."""
STALENESS_SAMPLES_MIN: Final = 1_000
"""No estimate is given before this many acknowledgements have been timed."""
STALENESS_PEER_SAMPLES_MIN: Final = 100
"""With this many measurements of one peer, its link gets its own latency distribution."""
STALENESS_TRIALS: Final = 10_000
STALENESS_SLICE_REPLICAS: Final = 150
"""The trials times replicas that are simulated in one iteration of the event loop, in about a millisecond."""
STALENESS_SLICE_PAUSE_MS: Final = 5
STALENESS_COMMITS: Final = 32
"""How many local commits are timed for one estimate of stale reads."""
STALENESS_GROUPS_MAX: Final = 32
"""How many different replica sets one estimate of stale reads samples."""
STALENESS_KEPT_MS: Final = 10_000
"""How long an estimate is cached."""
STALENESS_WAITING_MAX: Final = 1_024
"""How many requests may wait while an estimate of stale reads is computed."""

# Time.
GRACE_DEFAULT_MS: Final = 24 * 3_600_000
CLOCK_CHECK_INTERVAL_MS: Final = 250
"""A node notices within this time that its own clock has stepped."""
CLOCK_SKEW_MAX_MS: Final = 60_000

# The ring.
SLOTS: Final = 16_384
PARTITIONS_DEFAULT: Final = 1_024
MEMBERS_MAX: Final = 1_024
WORKERS_MAX: Final = 64
"""The most worker processes on one host. They join together, so all must fit into the list of nodes waiting to join."""
MEMBER_WEIGHT_MAX: Final = 1_000
MEMBER_TEXT_CHARACTERS_MAX: Final = 260
"""The length of a member's name, host or address."""
REPLICAS_MAX: Final = 16
REGIONS_MAX: Final = 7

assert KEY_BYTES_MAX + VALUE_BYTES_MAX_DEFAULT < COMMAND_BYTES_MAX <= FRAME_BYTES_MAX
assert (CONTEXT_ENTRIES_MAX * 18 + 32) * 4 < CONTEXT_TOKEN_BYTES_MAX * 3
assert INLINE_COMMAND_BYTES_MAX <= UNAUTHENTICATED_BYTES_MAX < COMMAND_BYTES_MAX <= CLIENT_HELD_BYTES_MAX
assert CLIENT_SWEEP_INTERVAL_MS < AUTHENTICATION_TIMEOUT_MS < COMMAND_TIMEOUT_MS < CLIENT_IDLE_TIMEOUT_MS
assert 3 * (KEY_BYTES_MAX + BUCKET_NAME_BYTES_MAX) + KIB < HTTP_LINE_BYTES_MAX
assert CONTEXT_TOKEN_BYTES_MAX < HTTP_FIELD_BYTES_MAX < HTTP_HEAD_BYTES_MAX > HTTP_LINE_BYTES_MAX
assert HTTP_DOCUMENT_BYTES_MAX < CLIENT_HELD_BYTES_MAX < CLIENTS_HELD_BYTES_MAX > VALUE_BYTES_CEILING
assert UNAUTHENTICATED_BYTES_MAX < CLIENT_UNCOUNTED_BYTES and CLIENT_STALLED_MS < COMMAND_TIMEOUT_MS
assert HANDSHAKE_FRAME_BYTES_MAX <= UNAUTHENTICATED_BYTES_MAX
assert CLIENT_OUTPUT_BYTES_LOW < CLIENT_OUTPUT_BYTES_HIGH
assert PEER_PING_INTERVAL_MS * 2 < PEER_SILENCE_TIMEOUT_MS
assert FRAME_BYTES_MAX < PEER_OUTPUT_BYTES_MAX > PUBLISHED_WAITING_BYTES_MAX
assert VALUE_BYTES_MAX_DEFAULT <= VALUE_BYTES_CEILING < RECORD_BYTES_MAX
assert 6 * RECORD_BYTES_MAX <= EXCHANGE_RECORD_BYTES_MAX
assert RECONNECT_DELAY_MIN_MS < RECONNECT_DELAY_MAX_MS < PEER_DIAL_BACK_INTERVAL_MS
assert RECONNECT_DELAY_MAX_MS < DISPLACED_AFTER_MS
assert REQUEST_TIMEOUT_DEFAULT_MS <= REQUEST_TIMEOUT_MAX_MS
assert RETRY_DELAY_MIN_MS < RETRY_DELAY_MAX_MS < REQUEST_TIMEOUT_DEFAULT_MS
assert CALLS_IN_FLIGHT_MAX <= PIPELINE_COMMANDS_MAX
assert (
    SCRIPTS_BYTES_MAX < SCRIPT_DATA_BYTES_MAX <= SCRIPT_MEMORY_BYTES_MAX // 2
    and VALUE_BYTES_MAX_DEFAULT < SCRIPT_DATA_BYTES_MAX
)
assert PIPELINE_REQUESTS_MIN < PIPELINE_REQUESTS_MAX <= PIPELINE_COMMANDS_MAX
assert EXCHANGE_KEYS_MAX * (KEY_BYTES_MAX + BUCKET_NAME_BYTES_MAX + 32) + EXCHANGE_BYTES_MAX < FRAME_BYTES_MAX
assert COLLECT_BATCH_ENTRIES <= COLLECT_ENTRIES_MAX
assert 2 * EXCHANGE_RECORDS_HELD_MAX_MS < COLLECT_QUIET_MS
assert 2 * REQUEST_TIMEOUT_MAX_MS < COLLECT_QUIET_MS < GRACE_DEFAULT_MS // 8
assert STALENESS_PEER_SAMPLES_MIN <= STALENESS_SAMPLES_MIN and STALENESS_KEPT_MS < STALENESS_GENERATION_MS
assert STALENESS_SLICE_REPLICAS >= REPLICAS_MAX
assert SLOTS & (SLOTS - 1) == 0 and PARTITIONS_DEFAULT <= SLOTS
