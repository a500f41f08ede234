"""The asynchronous client: `async with quorate.aio.connect("127.0.0.1:7401") as db`."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from quorate.client.asynchronous import Bucket, Client, TypedBucket, connect
from quorate.client.asynchronous_transactions import Transaction
from quorate.client.values import Codec, Got, Sibling

if TYPE_CHECKING:
    from quorate.local_cluster import AsyncLocalCluster as LocalCluster
    from quorate.local_cluster import async_local as local

__all__ = [
    "Bucket",
    "Client",
    "Codec",
    "Got",
    "LocalCluster",
    "Sibling",
    "Transaction",
    "TypedBucket",
    "connect",
    "local",
]

_LAZY_IMPORTS = {"LocalCluster": "AsyncLocalCluster", "local": "async_local"}


def __getattr__(name: str) -> Any:
    if name not in _LAZY_IMPORTS:
        raise AttributeError(f"module 'quorate.aio' has no attribute '{name}'")
    return getattr(import_module("quorate.local_cluster"), _LAZY_IMPORTS[name])
