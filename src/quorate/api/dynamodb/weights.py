"""Estimates how many requests an operation counts as on a busy node, before its body is decoded."""

from typing import Final

from quorate.base.admission.fair_queue import weight_of
from quorate.base.limits import FAN_OUT_REQUESTS_MAX

_SCAN_REQUESTS: Final = 16
_BYTES_PER_REQUEST: Final = 128
_ON_MANY_ITEMS: Final = ("Items", "BatchGetItem", "BatchWriteItem", "BatchExecuteStatement", "ExecuteTransaction")


def count_requests(target: str, body_bytes: int) -> int:
    if target.endswith(_ON_MANY_ITEMS):
        return 1 + max(weight_of(body_bytes), min(body_bytes // _BYTES_PER_REQUEST, FAN_OUT_REQUESTS_MAX))
    return _SCAN_REQUESTS if target.endswith(".Scan") else 1 + weight_of(body_bytes)
