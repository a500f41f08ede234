"""CASPaxos for each key, which serves `conflicts=none` buckets at feature level 9, beside nodes of release 0.10.

Replica groups replace it at level 10, so this folder can go with level 9. Read `proposer` first, then `acceptor`.

1. *Prepare*: the proposer chooses a ballot above all that it has seen. A majority of acceptors promise to accept no
   lower one, and send their copies.
2. *Accept*: the proposer applies the change to the copy with the highest ballot, and sends the result under its own
   ballot. The result is decided when a majority has stored it.

So ordinary storage may hold undecided proposals. A copy that arrives by repair counts as the replica's vote, unless the
replica has promised a higher ballot. During a plan, a write needs a majority of both the old and the new replicas.
"""
