"""Runs a command until it has a reply: applies `policy` to `connections`."""
