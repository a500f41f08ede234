"""Lets the commands of a pipeline share their syncs, and keeps their order. Read `tickets` first."""
