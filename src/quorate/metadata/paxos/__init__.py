"""The rules of consensus on the ring: each version of the metadata is one instance of single-decree Paxos.

Read `protocol` first. `acceptor` and `proposer` are the two Paxos roles, `ledger` is their durable state, and `chain`
joins the three. `recovery` and `voting_rights` let a node that has lost its disk vote again.

At most one ring is decided for each version, and no vote leaves a node before it is durable. In rare cases, such as a
restore from a snapshot, two rings get the same version anyway. `node.admin.forks` then merges them.
"""
