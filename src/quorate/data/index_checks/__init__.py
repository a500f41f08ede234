"""Checks that keep a query of an index from giving a wrong result."""
