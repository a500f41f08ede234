"""Builds a write from keyword arguments, for helpers that send both puts and changes."""

from typing import Any

from quorate.values.elements.changes import Changes
from quorate.values.requests import ChangeElements, DataWrite, PutRequest


def make_write(bucket: bytes, key: bytes, value: bytes = b"", changes: Changes = (), **more: Any) -> DataWrite:
    return ChangeElements(bucket, key, changes, **more) if changes else PutRequest(bucket, key, value, **more)
