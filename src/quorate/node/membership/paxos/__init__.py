"""TODO.

Pure modules: `acceptor`, `chain`, `ledger`, `proposer`, `protocol`, `recovery`, `voting_rights`.
"""
