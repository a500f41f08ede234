"""Membership: how the ring and the other cluster metadata change while the cluster runs.

Read `metadata` first: it is the one value on which all nodes agree. `paxos` decides each new version of it, and `plans`
moves data safely when replicas change. `current_ring` stores the version that this node uses, `view` turns it into
lookup tables, and `service` assembles the parts. `joint` and `regions` extend the paper's placement.

A node acts only on a ring that it has stored durably, and never returns to an older one. A replica executes a request
only under the ring version of its sender.

Pure modules: `create`, `joint`, `messages`, `metadata`, `regions`, `secrets`, `workers`.
"""
