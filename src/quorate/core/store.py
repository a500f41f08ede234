"""Keeps the requests and results of `quorate.core.store` importable."""

from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.values.requests import PutRequest

__all__ = ["GetRequest", "GetResult", "PutRequest", "PutResult"]
