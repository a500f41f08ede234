"""Decisions that both clients share: which node to ask, and when to retry. No IO. Read `routing` first."""
