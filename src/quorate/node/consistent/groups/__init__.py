"""Replica groups: consensus for `conflicts=none` buckets, in one round for a key or a whole transaction.

A *group* is the keys that have the same replicas, its *voters*. One voter, the *leader*, runs their requests, and
appends the records that they write to a short replicated log, the *tail*. The voters later *apply* these entries to
ordinary storage, and drop them. So repair, backups and plans work on records, as in every other bucket.

Read `replica.consensus.tail` first, then `leader`, `progress`, `rounds`, `follower`, `election`, `executor`, `programs`
and `batches`.

Invariants:
1. A tail changes only by Paxos under one ring version, so a group's decided entries form one sequence.
2. No reply leaves before a majority has accepted everything that it depends on. A read also needs proof that its
   leader still leads: a round, or a lease (`values.consensus.read_leases`).
3. Storage holds only decided records that no power failure can undo. So anti-entropy may copy any record.
4. An entry leaves the tail only when a majority has applied and synced it.
5. A leader relies on its own storage only if that is known to be complete (`loads`).
6. When a membership change moves keys, their new group serves them only after their former group has copied its tail to
   the new replicas (`handover`).

Rejected alternatives:
- Raft with its own snapshots and membership. It would duplicate repair and plans.
- Consensus for each key. A job of a queue took dozens of rounds.
- Times as ballots. A clock that is ahead would lock out all other proposers.
- Replicate commands. They would have to be deterministic.
"""
