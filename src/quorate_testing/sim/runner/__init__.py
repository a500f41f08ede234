"""Runs many seeds in worker processes, and reports, replays and shrinks their failures."""
