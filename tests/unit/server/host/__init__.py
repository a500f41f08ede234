"""Tests of `quorate.server.host`."""
