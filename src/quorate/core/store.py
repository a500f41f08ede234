"""Keeps the requests and results of `quorate.core.store` importable."""

from quorate.dynamo.quorum.requests import GetRequest, GetResult, PutRequest, PutResult

__all__ = ["GetRequest", "GetResult", "PutRequest", "PutResult"]
