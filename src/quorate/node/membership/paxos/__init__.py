"""Consensus on the ring: each version of the cluster metadata is one instance of single-decree Paxos.

Read `protocol` first. `acceptor` and `proposer` are the two Paxos roles, `ledger` is their durable state, and `chain`
joins the three. `decisions` runs them on a node. `recovery`, `voting_rights` and `voter_recovery` let a node that has
lost its disk vote again.

At most one ring is decided for each version, and nothing leaves a node before it is durable. `forks` repairs the rare
cases in which an operator's action has broken that.

Pure modules: `acceptor`, `chain`, `ledger`, `proposer`, `protocol`, `recovery`, `voting_rights`.
"""
