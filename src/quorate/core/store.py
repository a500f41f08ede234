"""Keeps the requests and results of `quorate.core.store` importable."""

from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.node.requests import PutRequest

__all__ = ["GetRequest", "GetResult", "PutRequest", "PutResult"]
