"""Describes what a request would destroy, for the command line and for a node's own previews. Read `stakes` first."""
