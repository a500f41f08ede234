"""Keeps the requests and results of `quorate.core.store` importable."""

from quorate.node.store import GetRequest, GetResult, PutRequest, PutResult

__all__ = ["GetRequest", "GetResult", "PutRequest", "PutResult"]
