"""New versions."""

from __future__ import annotations

from quorate.dynamo.quorum.requests import PutResult

Coordinated = tuple[PutResult, bytes, int, int, bool]
"""What a put leads to: its result, the new record's bytes and marker, the digest it was built on (or `NO_PREVIOUS`),
and whether its one event is to replace everything that others hold."""
