"""Every bound in one place, cross-checked, so that no queue, buffer, retry or wait is unbounded.

Units stand last in the names. Limits on keys and values guard the client path only, never repair or
transfer: a record that was once accepted must always be able to travel.
"""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# What a client may send.
COMMAND_ARGUMENTS_MAX: Final = 1024 * KIB // 16
KEY_BYTES_MAX: Final = 4 * KIB
"""Room for a long URL, which some caches use as a key."""
BUCKET_NAME_BYTES_MAX: Final = 64
VALUE_BYTES_MAX_DEFAULT: Final = 8 * MIB
VALUE_BYTES_CEILING: Final = 16 * MIB
"""The most that a configuration may allow."""
RECORD_BYTES_MAX: Final = 20 * MIB
"""Of all siblings of a key together. A client's put that makes a record grow beyond this is refused; merges never are,
so nodes that were apart may make a larger one together."""
ELEMENT_NAME_BYTES_MAX: Final = 64 * KIB
"""Of a hash's field or a set's member."""
ELEMENTS_MAX: Final = 100_000
"""Of one write, and of a collection without pages. A client's write that makes one grow beyond this, or beyond
`ELEMENTS_BYTES_MAX`, is refused; merges never are."""
ELEMENTS_BYTES_MAX: Final = 8 * MIB
MEMBERS_PAGED_MAX: Final = 4_000_000
BYTES_PAGED_MAX: Final = 2_048 * MIB
"""The same for a collection with pages (`core.pages`)."""
COLLECTION_READ_BYTES_MAX: Final = 64 * MIB
"""What one command reads of a paged collection at once."""
PAGE_FANOUT: Final = 32
"""The average number of rows in a page."""
PAGE_BYTES_MAX: Final = 32 * MIB
PAGE_CACHE_BYTES: Final = 8 * MIB
"""Of encoded pages. Decoded, they take about five times as much."""
PAGE_LOGS_BYTES_MAX: Final = 32 * MIB
"""Of the logs of busy collections (`node.pages.page_log`) in memory. Above this, pages are stored at once."""
PAGE_ENTRY_BYTES_MAX: Final = 64 * KIB
"""Of one write in such a log."""
PAGE_ENTRIES_WAITING_MAX: Final = 256
"""Entries of peers that wait for a fetch of earlier pages. Above this, the oldest is dropped."""
PAGES_KEPT_MS: Final = 5_000
"""How long replaced pages stay at least, for readers and messages that name them."""
PAGES_STAGED_MS: Final = 300_000
"""How long fetched pages wait for their record."""
PAGES_PUSHED_MAX: Final = 4_096
PAGES_PUSHED_BYTES_MAX: Final = 4 * MIB
"""Of the pages that are sent ahead of a record. If a write makes more, replicas fetch them."""
PAGES_ASKED_MAX: Final = 128
PAGES_REPLY_BYTES_MAX: Final = MIB
"""Of one batch of a fetch; a larger page goes alone."""
PAGES_TIMEOUT_MS: Final = 5_000
PAGE_FETCHES_MAX: Final = 256
"""Keys whose pages a node fetches at the same time."""
PAGE_FETCHES_WAITING_MAX: Final = 64
"""Messages about one key that wait for pages. Above this, the oldest is dropped."""
CONTESTS_MAX: Final = 16
"""Passes over large collections that a replica runs at the same time for its replies to contested puts."""
PAGED_KEYS_NOTED_MAX: Final = 16_384
"""Keys for which a node counts the bytes of pages that it writes."""
CHANGES_MAX: Final = ELEMENTS_MAX + 2
"""Elements that one write changes. The largest collection can be copied, with its lifetime, to a key that held
another."""
CHANGES_PER_TURN_MAX: Final = 256
"""A write with more is worked out in steps, between which other requests run."""
CHANGES_PER_MS_MIN: Final = 2
"""Such a write has more time than other requests: enough for this rate."""
RANKED_MEMBERS_MIN: Final = 100
"""Of a sorted set whose order by score is remembered after a read."""
RANKED_MEMBERS_MAX: Final = 2 * ELEMENTS_MAX
"""Of all of them together: some 70 MiB, with their elements."""
CHANGES_WAITING_MAX: Final = 1_024
"""Writes of elements of one key that wait for the one under way; above this they are refused."""
CONTENT_TYPE_BYTES_MAX: Final = 127
CONTEXT_TOKEN_BYTES_MAX: Final = 8 * KIB
CONTEXT_ENTRIES_MAX: Final = 330
"""Actors in one context token: as many as fit when each takes the most that msgpack needs (18 bytes)."""
SIBLINGS_MAX: Final = 100
"""A client's put that would leave more siblings than this is refused; sync never is."""
EXPIRED_STRINGS_MAX: Final = SIBLINGS_MAX // 3
"""That a key keeps for late extensions. Each has an actor of its own, and takes the place of a concurrent value."""
EXPIRED_STRINGS_BYTES_MAX: Final = RECORD_BYTES_MAX * 7 // 8
"""Of those strings and the new value. The rest is for elements and concurrent values."""
EXPIRED_SUMS_MAX: Final = 4_096
EXPIRED_SKETCHES_MAX: Final = 400
"""The same for a counter and a HyperLogLog. They have no pages, so every command on the key decodes them all."""
ENDED_MAX: Final = 16
"""How many operations an event remembers to have put an end to: the latest."""
READ_OPERATIONS_MIN: Final = 4
"""How many names of operations that it has read it keeps even if `ENDED_MAX` is reached."""
RETRIES_MAX: Final = 4_096
"""That a key remembers while a node is out of contact (`node.retries.retention`). It refuses more."""
RETRIES_IN_CONTACT_MAX: Final = 2_048
"""The same until a loss of contact is noticed: the latest."""
ENDED_CEILING: Final = 1 << 20
"""The lists of concurrent writes add up, so the format has room for those of all siblings."""
ENDINGS_WAIT_MS: Final = 250
"""For the members' endings (`node.retries.late_attempts`). The way to a distant member comes on top."""
ENDINGS_ASKED_MAX: Final = 1_024
"""Operations in one question."""
ENDINGS_ANSWERS_MAX: Final = 16_384
"""For how many keys a node remembers which members have answered."""
ENDINGS_CHUNK_ROWS: Final = 512
"""That the background reads in one step."""
ARRIVALS_MAX: Final = 4_096
"""For how many newly merged values a replica remembers its earlier clock, at least (`node.crdt.arrivals`)."""
OPEN_PUT_WAITS_MAX: Final = 2
"""How often a write of elements waits for racing puts before it is applied (`node.crdt.open_puts`)."""
REGISTER_OPERATIONS_MAX: Final = 64
"""How many of its last writes a key of a `conflicts=none` bucket recognises when they are repeated."""

# The client port (RESP).
COMMAND_BYTES_MAX: Final = 64 * MIB
UNAUTHENTICATED_BYTES_MAX: Final = 16 * KIB
PIPELINE_COMMANDS_MAX: Final = 1024
PIPELINE_REQUESTS_MAX: Final = 128
"""Requests that the commands of one connection have in flight at a time; the others wait in the socket."""
PIPELINE_REQUESTS_MIN: Final = 8
"""The same while the node is overloaded."""
PIPELINE_REQUEST_ARGUMENTS: Final = 64
PIPELINE_REQUEST_BYTES: Final = 32 * KIB
"""A larger command counts as several requests. Otherwise the last would spend its time limit behind the others."""
TRANSACTION_COMMANDS_MAX: Final = 100_000
"""Between MULTI and EXEC."""
TRANSACTION_BYTES_MAX: Final = COMMAND_BYTES_MAX
ISOLATED_ATTEMPTS_MAX: Final = 100
"""How often a transaction or script begins before it gives up, because other clients keep changing its keys."""
ISOLATED_MS_MAX: Final = 5_000
"""After this time, it does not begin again either. Nor does it wait for the outcome of its commit, unless it pops."""
ISOLATED_TOGETHER_MAX: Final = 128
"""How many transactions and scripts that wait for the same keys run as one."""
ISOLATED_TURN_MS: Final = 5
"""How long they may hold up the event loop. The rest of them wait for another turn."""
CONTENDED_MS: Final = 1_000
"""After a transaction has lost a race for a key, the node's transactions reserve that key for so long."""
CONTENDED_KEYS_MAX: Final = 10_000
"""Keys for which a node remembers this. Above this, it forgets them all."""
ISOLATED_KEYS_MAX: Final = 10_000
"""Keys that one transaction or script uses."""
ATOMIC_COMMAND_KEYS_MAX: Final = 1_000
"""An MGET, EXISTS, MSET or DEL with more keys gives way to other writers (`data.transactions.many_keys`)."""
TRANSACTION_REPLIES_BYTES_MAX: Final = COMMAND_BYTES_MAX
"""The replies of one transaction, which are held until it commits."""
TURN_LEASE_MS: Final = 100
"""How long a contended transaction may hold back other writers of a key. It grows with its keys and its age."""
INTENT_PATIENCE_MS: Final = 400
"""How long a write waits for an open transaction before it aborts it. It grows in the same way."""
INTENT_WAIT_MS_MAX: Final = 1_500
"""The upper bound of both."""
COMMIT_MS_MAX: Final = 30_000
"""A transaction whose intents took longer than this does not commit. Tombstones stay much longer."""
COMMIT_MARK_KEPT_MS: Final = 20_000
"""How long other nodes leave a commit mark to its coordinator, which may need it to learn the outcome."""
COMMIT_RECORDS_MAX: Final = 1_024
"""Of one key."""
COMMIT_NAMES_BYTES_MAX: Final = 4 * MIB
"""The names of the keys that one transaction writes. Its mark lists them."""
WATCHED_KEYS_MAX: Final = 1_024
"""Keys that one client watches."""
SCRIPTS_MAX: Final = 1_000
"""Scripts that a node keeps. The least recently used ones are dropped first."""
SCRIPTS_BYTES_MAX: Final = 4 * MIB
"""The size of all these scripts, and so of each."""
SCRIPT_TIME_MS_MAX: Final = 10
"""Processor time of one script, without its commands. All other requests of the node wait until it ends."""
SCRIPT_COMMANDS_MS_MAX: Final = 50
"""Processor time of all commands that a script calls: enough to delete about a thousand keys."""
SCRIPT_INSTRUCTIONS_MAX: Final = 1_000_000
SCRIPT_LOAD_MS_MAX: Final = 500
"""Processor time to compile a script, and again to hand it its arguments."""
LONG_SCRIPT_MS_MAX: Final = 5_000
"""A script that needs more time for its commands runs again in steps, until the node has used this processor time."""
LONG_SCRIPTS_MAX: Final = 4
"""Such scripts that a node runs together. Each has a Lua state of its own."""
SCRIPT_MEMORY_BYTES_MAX: Final = 32 * MIB
"""What a script may hold when it calls a command."""
SCRIPT_DATA_BYTES_MAX: Final = 16 * MIB
"""The size of all arguments of a script, and of each reply that it gets."""
SUBSCRIPTIONS_MAX: Final = 8_192
"""Channels and patterns of one client."""
SUBSCRIPTIONS_BYTES_MAX: Final = 64 * MIB
"""Of all clients of a node, with `KEY_IN_USE_BYTES` for each beside its name."""
SUBSCRIBER_BYTES_MAX: Final = 32 * MIB
"""Messages that a subscriber has not read; above this it is disconnected."""
PIPELINE_PATIENCE_MS: Final = 10_000
"""So long a command of a pipeline waits for an overloaded node."""
BLOCKED_INPUT_BYTES_MAX: Final = 16 * MIB
"""Commands that a client may send behind a blocking pop while it waits; above this it is disconnected."""
WATCH_RENEWAL_MS: Final = 1_000
"""How often a node reads a key that its blocked clients wait for, in case a wake was lost."""
WATCH_TURN_MS: Final = 100
"""How long a replica waits for a node that it has woken, before it wakes the next one."""
WATCHES_MAX: Final = 100_000
"""Watches of blocked clients that one replica keeps. Further clients notice a write within `WATCH_RENEWAL_MS`."""
REQUEUE_MS_MAX: Final = 60_000
"""How long a client waits while the outcome of its pop is unknown. The node then continues alone."""
ABANDONED_POP_MS_MAX: Final = 24 * 60 * 60 * 1000
"""How long a node asks for the outcome of a pop, and tries to put back an undelivered element."""
ABANDONED_POPS_MAX: Final = 10_000
"""With more pops in flight than this, a node gives up after `REQUEUE_MS_MAX`."""
TAKE_IN_DOUBT_MS_MAX: Final = 5 * 60 * 1000
"""How long a node asks for the outcome of a pop or GETDEL in an always-writable bucket."""
COMPLETION_RANGES_MAX: Final = 200_000
"""The versions in all receipts that a replica keeps (`node.leases.takes`). The oldest go first."""
CLIENT_OUTPUT_BYTES_HIGH: Final = 4 * MIB
CLIENT_OUTPUT_BYTES_LOW: Final = 1 * MIB
CLIENT_CONNECTIONS_MAX: Final = 4096
CLIENT_IDLE_TIMEOUT_MS: Final = 15 * 60 * 1000
AUTHENTICATION_TIMEOUT_MS: Final = 10_000
COMMAND_TIMEOUT_MS: Final = 30_000
"""A command whose bytes stop arriving half-way is given up after this long (slow loris)."""
COMMAND_PROGRESS_BYTES_MIN: Final = 16 * KIB
"""A half-sent command that brings at least this much within `COMMAND_TIMEOUT_MS` gets as much time again."""
INLINE_COMMAND_BYTES_MAX: Final = 16 * KIB
CLIENT_HELD_BYTES_MAX: Final = COMMAND_BYTES_MAX
"""What one connection may hold in values on their way in and replies on their way out before it stops reading."""
CLIENTS_HELD_BYTES_MAX: Final = 256 * MIB
"""Of all connections together, of both ports (`base.admission.client_memory`)."""
CLIENT_UNCOUNTED_BYTES: Final = 32 * KIB
"""A connection that holds no more than this does not count there."""
CLIENT_STALLED_MS: Final = 5_000
"""A connection that has given back nothing of what it holds for so long is closed if others need the memory."""
KEY_IN_USE_BYTES: Final = 256
"""What each key of a command with several keys counts for in the same sum."""
CLIENT_NAME_BYTES_MAX: Final = 64
CLIENT_SWEEP_INTERVAL_MS: Final = 500
"""How often all connections' time limits are looked at; the limits are exact to about this much."""
FAN_OUT_REQUESTS_MAX: Final = 64
"""Requests that one command on several keys (MGET, DEL) has in flight at once."""
FAN_OUT_READ_BYTES_MAX: Final = 32 * MIB
"""While gets have read more than this and wait for other replicas, such a command has one request in flight."""
SCAN_CURSORS_MAX: Final = 1024
"""SCAN positions that a node remembers; the least recently used one is forgotten."""
ERROR_REPLY_BYTES_MAX: Final = 1 * KIB
OPERATION_ID_BYTES_MAX: Final = 64
CLIENT_HANDSHAKE_TIMEOUT_MS: Final = 5_000
"""From the connection to the end of the TLS handshake."""
TLS_HANDSHAKES_MAX: Final = 256
"""Connections on one port, also that for nodes, that have not come that far; above this the oldest is closed. Each can
take 450 KiB: a first message may have 128 KiB, and OpenSSL copies it."""
TLS_STRANGER_BYTES: Final = 16 * KIB
"""What the kernel holds, and TLS reads ahead, of a client that has not authenticated."""
TLS_RECEIVE_BYTES: Final = 1 * MIB
"""What the kernel holds of a client that has."""
CLIENT_GOODBYE_TIMEOUT_MS: Final = COMMAND_TIMEOUT_MS
"""For so long a closed TLS connection sends what is left, and waits for the client to confirm its end."""

# The HTTP port. What is not here is as on the client port.
HTTP_CONNECTIONS_MAX: Final = 1_024
HTTP_HEAD_BYTES_MAX: Final = UNAUTHENTICATED_BYTES_MAX
"""Of a request line with all header fields: all that is kept for a client before it is known."""
HTTP_LINE_BYTES_MAX: Final = 14 * KIB
"""Room for the longest key with each byte escaped."""
HTTP_FIELD_BYTES_MAX: Final = CONTEXT_TOKEN_BYTES_MAX + KIB
HTTP_FIELDS_MAX: Final = 64
HTTP_DOCUMENT_BYTES_MAX: Final = 256 * KIB
"""Of a request's JSON document."""
HTTP_PIECE_BYTES: Final = 128 * KIB
"""A value above this leaves in pieces of this size, each when the client has taken those before it."""

# The peer port.
FRAME_BYTES_MAX: Final = 128 * MIB
"""Room for a record to which six nodes that were apart have each added as much as they may."""
HANDSHAKE_FRAME_BYTES_MAX: Final = 4 * KIB
HANDSHAKE_TIMEOUT_MS: Final = 5_000
PEER_PING_INTERVAL_MS: Final = 250
PEER_SILENCE_TIMEOUT_MS: Final = 1_500
PEER_OUTPUT_BYTES_MAX: Final = 192 * MIB
PUBLISHED_WAITING_BYTES_MAX: Final = 16 * MIB
"""If more than this waits for a peer, it misses published messages."""
PEER_CONNECTIONS_MAX: Final = 1024
RECONNECT_DELAY_MIN_MS: Final = 50
RECONNECT_DELAY_MAX_MS: Final = 1_000
PEER_DIAL_BACK_INTERVAL_MS: Final = 5_000
"""How often a node dials a peer that should have dialled it."""
DISPLACED_AFTER_MS: Final = 3_000
"""A node that only peers of another process with its identity answer ends after this long."""
PEER_CLOSE_TIMEOUT_MS: Final = 1_000
"""What was queued for peers when a node stops has so long to leave."""
PEER_REFUSALS_REMEMBERED_MAX: Final = 256
"""Refusals of peers are logged once each; so many are remembered for that."""
CANDIDATE_CONNECTIONS_MAX: Final = 64
"""Of nodes that ask to be joined; above this the oldest is dropped, and asks again."""
CANDIDACY_INTERVAL_MS: Final = 1_000
CANDIDACY_TIMEOUT_MS: Final = 5_000
"""One member's answer to a candidate, connection and handshake included."""
CLUSTER_ASK_TIMEOUT_MS: Final = 2_000
"""For so long a member that starts waits for the node at `--join` to name its cluster."""
CANDIDACY_MEMBERS_MAX: Final = 64
"""Members that a candidate asks in one round; where there are more, it asks the others in the next."""

# Requests.
REQUEST_TIMEOUT_DEFAULT_MS: Final = 1_000
ATTEMPT_FIRST: Final = 1_000
ATTEMPT_MAX: Final = 1_000_000
ATTEMPT_STEP_MS: Final = 100
"""An attempt number above `ATTEMPT_FIRST` gives the time since a write's first attempt, in these steps."""
REQUEST_TIMEOUT_MAX_MS: Final = 60_000
BYTES_PER_MS_MIN: Final = 8 * KIB
"""How fast a large record gets through a slow cluster at least: what requests with one have more time for."""
IN_FLIGHT_REQUESTS_MAX: Final = 8_192
IN_FLIGHT_BYTES_MAX: Final = 256 * MIB
LIST_PAGE_KEYS_MAX: Final = 1_000
LIST_PAGE_MS: Final = 200
"""A page of keys that is not full after so long ends there: what is deleted or has expired must not use up its time."""
LISTED_RECORDS_MAX: Final = 512
"""Records that a replica looks at for one answer to a listing, live or dead."""
LISTED_BYTES_MAX: Final = 4 * MIB
"""Of those records; one that is larger is looked at alone."""
LISTED_READS_MAX: Final = 64
"""Keys that a listing reads at a time because replicas differ."""
RANGE_BYTES_MAX: Final = MIB
"""A page with values ends once it has as much."""

# The Python clients.
SEEDS_MAX: Final = 64
TLS_PATIENCE_MS: Final = 1_000
"""So long an asynchronous client goes on with a TLS handshake, although the call that needs it may have given up."""
CONNECTIONS_PER_NODE: Final = 3
"""Of an asynchronous client: each carries many requests at once, and more than one is used only if it is held up."""
HELD_UP_AFTER_MS: Final = 40
NODE_SILENT_AFTER_MS: Final = 25
"""A node that owes replies and has sent nothing for so long counts as that slow, whatever it was before."""
SOCKETS_PER_NODE_MAX: Final = 32
"""Of a synchronous client: each carries one request at a time, so this is also its threads per node."""
CALLS_IN_FLIGHT_MAX: Final = 256
CALLS_WAITING_MAX: Final = 65_536
"""Calls of an asynchronous client that wait for room among those in flight; above this they are refused."""
CALL_WAITING_MAX_MS: Final = REQUEST_TIMEOUT_MAX_MS
"""So long a call may wait for that room, however fast the others get theirs."""
ATTEMPTS_PER_ROUND_MAX: Final = 6
"""Nodes that a call asks one after the other before it pauses."""
ATTEMPT_TIMEOUT_MIN_MS: Final = 50
SEED_TIMEOUT_MIN_MS: Final = 200
"""So long each of several seeds may take to answer when a client connects; twice as long in each further round."""
RETRY_TOKENS_MAX: Final = 512
RETRY_TOKENS_PER_CALL: Final = 0.1
"""Retries may add a tenth to the load in the long run, and one burst after a node's death."""
RETRY_TOKENS_PER_S: Final = 20
"""So that somebody finds out that the cluster is back while all calls wait for a token."""
RETRY_DELAY_MIN_MS: Final = 25
RETRY_DELAY_MAX_MS: Final = 500
"""Between two rounds of attempts of one call."""
CONTENTION_DELAY_MIN_MS: Final = 2
CONTENTION_DELAY_MAX_MS: Final = 100
"""Between two attempts at a write that other clients were faster with, or at a lock that one of them holds."""
RING_POLL_INTERVAL_MS: Final = 5_000
PROBE_TIMEOUT_MS: Final = 250
LOGIN_PATIENCE_MS: Final = 2_000
"""So long a client that connects for the first time waits for a node that is judging its password."""
LOGIN_INTERVAL_MS: Final = 5_000
"""A client that a node has refused logs in there again after this time. Nodes slow down those who guess."""
CONNECTION_SILENCE_MS: Final = 2_000
"""A connection that still owes a reply so long after the reply's time limit is closed."""
REPLY_BYTES_MAX: Final = SIBLINGS_MAX * VALUE_BYTES_MAX_DEFAULT + MIB

# Hints.
HINTS_BYTES_MAX: Final = 1024 * MIB
HINT_HOME_AWAITED_MS: Final = 3 * 3_600_000
"""What is kept for a home that is away for longer goes to the other replicas."""
HINTS_BYTES_IN_FLIGHT_MAX: Final = 16 * MIB
"""Of those hints; one that is larger goes alone."""
HINTS_IN_FLIGHT_MAX: Final = 64
"""Hints on the way to one home at a time. Not more over a long line: after an outage, all nodes of all other regions
have hints for each node of this one, and clients there must not wait for them."""

# Between regions.
CROSS_REGION_BYTES_MAX: Final = 64 * MIB
"""Of writes on their way to other regions; what is above becomes hints at once."""

# Anti-entropy.
ANTI_ENTROPY_INTERVAL_MS: Final = 10_000
EXCHANGE_KEYS_MAX: Final = 512
"""Keys that one question to a replica lists."""
EXCHANGE_RECORDS_MAX: Final = 32
"""Records that one answer carries: what a replica takes in at once keeps its clients waiting for a fraction of a ms."""
EXCHANGE_BYTES_MAX: Final = MIB
"""Of the records of one answer, and of the writes on the way; a record that is larger goes alone."""
EXCHANGE_RECORD_BYTES_MAX: Final = FRAME_BYTES_MAX - 4 * MIB
"""A record that is larger fits in no frame, and stays where it is."""
EXCHANGE_SCANNED_RECORDS_MAX: Final = 4_096
"""Records that one question makes each side look at; as many as it takes, in the turns of the loop."""
EXCHANGE_RECORDS_PER_OPERATION: Final = 4
"""Records that cost as much as one hint that goes home, for the admission of background work: each side pays them."""
EXCHANGE_WRITES_IN_FLIGHT_MAX: Final = 32
EXCHANGE_RECORDS_HELD_MAX_MS: Final = 60_000
"""A peer's records that could not be taken in for so long are dropped: what is older may have been collected since."""
EXCHANGE_ANSWERS_MAX: Final = 64
"""Questions that a node works on at once; above this it answers that it is overloaded."""
BLOCK_RECORDS_MAX: Final = 256
BLOCK_BYTES_MAX: Final = 256 * KIB
"""A block of a transfer ends at one of these. Storing it takes one or two milliseconds."""
BLOCKS_WAITING_MAX: Final = 64
"""Blocks of restores that a replica works on at a time."""
TRANSFER_PERCENT_DEFAULT: Final = 40
TRANSFER_PERCENT_MIN: Final = 5
"""With less, blocks could wait for longer than their senders do."""
SCAN_CHUNK_RECORDS: Final = 64
SCAN_CHUNK_BYTES: Final = 2 * MIB
"""What a background scan reads in one turn of the loop, whichever comes first."""
SCAN_RECORDS_PER_OPERATION: Final = 64
"""Records looked at that cost as much as one record moved, for the admission of background work."""

# Backups.
BACKUP_BYTES_PER_S_MAX: Final = 256 * MIB
"""What a node reads for its part of a backup."""
BACKUP_FREE_FRACTION_MIN: Final = 0.05
"""Of the disk that a backup is written to: more than a node needs to accept writes, which may be on the same disk."""
BACKUP_DRAIN_MS_MAX: Final = 1_000
"""How long a backup waits for the commits in flight."""
BACKUP_PAUSE_LEASE_MS: Final = 5_000
"""Transactions go on if `quorate backup` has not renewed their pause for this long."""
RESTORE_BATCH_RECORDS_MAX: Final = BLOCK_RECORDS_MAX
RESTORE_BATCH_BYTES_MAX: Final = MIB
"""Of the records that are restored by one command; one that is larger goes alone."""
RESTORE_RECORD_BYTES_MAX: Final = COMMAND_BYTES_MAX - 64 * KIB
"""A larger record fits into no command. Only siblings from several sides of a partition can grow so large."""
RESTORE_BATCHES_MAX: Final = 16
"""Those commands that a node works on at a time."""

# Hash trees.
DAMAGED_KEYS_MAX: Final = 16_384
"""Damaged records that a node remembers; one that it forgets and reads again costs a rebuild of its partition."""

# Collection of tombstones and expired values.
COLLECT_ENTRIES_MAX: Final = 256
"""Keys that one message about collection may name."""
COLLECT_BATCH_ENTRIES: Final = 256
"""Keys that this node names in one: each replica reads as many records in one turn of the loop."""
COLLECT_READS_MAX: Final = 32
"""Of these records, how many a replica holds in memory at a time."""
COLLECT_BATCHES_IN_FLIGHT_MAX: Final = 16
"""Batches that a node asks about at a time, for each of the two questions."""
COLLECT_WAITING_BYTES_MAX: Final = 128 * MIB
"""Of the compressed batches that wait for their second question. When they reach this, the sweep waits."""
COLLECT_ATTEMPTS_MAX: Final = 3
COLLECT_PROOFS_REMEMBERED_MAX: Final = 262_144
"""Batches of all members for which a node remembers when it confirmed them. Each member may have its share waiting."""
HOLDS_ENTRIES_MAX: Final = 256
"""Records that a node which keeps them no more asks about at once."""
COLLECT_TIMEOUT_MS: Final = 10_000
COLLECT_QUIET_MS: Final = 2 * REQUEST_TIMEOUT_MAX_MS + 60_000
"""Between the proof and the removal: longer than any message that carries a record may be under way. A read repair may
be decided when its read's time is over, and then has as long again."""
SWEEP_INTERVAL_MIN_MS: Final = 60_000
SWEEP_CHUNK_RECORDS: Final = 256
SWEEP_CHUNK_PARTITIONS: Final = 8
"""What a sweep reads in one turn of the loop, whichever comes first. The engine also passes over removed keys."""
SWEEP_PAUSE_MS: Final = 50.0
"""The longest pause between two chunks of a sweep. A large store has shorter ones, so that a pass ends in time."""
SWEEP_RECORDS_PER_S: Final = 1_000
"""If a short `grace` would have the sweep read more than this, passes are up to `COLLECT_QUIET_MS` apart."""

# Disk space.
COMPACTION_CHECK_INTERVAL_MS: Final = 5_000
COMPACTION_GARBAGE_BYTES_MIN: Final = 16 * MIB
"""Less garbage than this starts no compaction."""
COMPACTION_REST_FACTOR: Final = 4
"""After an automatic compaction, the next one waits for this many times its duration."""
LOG_BYTES_IDLE_MAX: Final = 8 * MIB
"""Of the engine's write-ahead log on a node that takes few writes. Above this, the node flushes its memtables."""
LOG_BYTES_BUSY_MAX: Final = 160 * MIB
"""The same on any other node."""

# Staleness (docs/operate/quorums.md).
STALENESS_GENERATION_MS: Final = 60_000
"""Figures are of the requests of the last one or two of these."""
STALENESS_SAMPLES_MIN: Final = 1_000
"""Acknowledgements by other replicas that must have been measured before anything is said."""
STALENESS_PEER_SAMPLES_MIN: Final = 100
"""Measurements with one peer above which its link is judged by itself."""
STALENESS_TRIALS: Final = 10_000
STALENESS_SLICE_REPLICAS: Final = 150
"""Trials times replicas in one turn of the loop: about a millisecond."""
STALENESS_SLICE_PAUSE_MS: Final = 5
STALENESS_COMMITS: Final = 32
"""Local commits that are timed for one computation."""
STALENESS_GROUPS_MAX: Final = 32
"""Sets of replicas that one computation draws from."""
STALENESS_KEPT_MS: Final = 10_000
"""A computation is shown for so long before it is made anew."""
STALENESS_WAITING_MAX: Final = 1_024
"""Questions that wait for one computation."""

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
"""Processes of one host. Not more than candidates that a node remembers: the workers of a host join by one plan."""
MEMBER_WEIGHT_MAX: Final = 1_000
MEMBER_TEXT_CHARACTERS_MAX: Final = 260
"""Of each text that a node says about itself: its name, its host, an address."""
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
