"""The cluster's metadata: the ring, bucket properties, users and indexes, and the rules for changing them.

Read `contents` first: it is the one value on which all nodes agree. Each module below may import those listed after it:

    current_ring       stores the version that this node uses
    view               turns that version into lookup tables
    plans              derives the next version from an operator's request
    contents           the value itself, which includes `users`, `secrets` and `bucket_epochs`
    paxos              the rules that decide each version
    placement          which members store a partition

A node acts only on a ring that it has stored durably, and never returns to an older one. A replica executes a request
only under the ring version of its sender. `node.common.ring` and `node.admin` run these rules on a node.

Rejected alternatives:
- Merge rings by gossip. One of two concurrent changes is lost.
- A version for each partition. It takes thousands of decisions instead of three.
- Elect a founder among the hosts that are up. Two sides of a partition would create two clusters.
- Recognise copies by a machine fingerprint. A clone keeps it, and moving a disk changes it.
- Only one port for all workers of a host. Cluster clients could not reach a key's replica directly.
"""
