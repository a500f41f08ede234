"""Decisions that both clients share: which node, when to retry, how to hold a lock. No IO. Read `routing` first."""
