"""Runs the Paxos protocol that decides each new ring (`metadata.paxos`). All metadata changes use `decisions`."""
