"""The asynchronous client: `async with quorate.aio.connect("127.0.0.1:7401") as db`."""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from quorate.client.asynchronous import Bucket, Client, TypedBucket, connect
from quorate.client.asynchronous_collections import Counter, Map, Set, SortedSet
from quorate.client.asynchronous_indexes import Change, Changes, Index
from quorate.client.asynchronous_locks import Lock
from quorate.client.asynchronous_queues import Entry, Group, Item, List, Stream
from quorate.client.asynchronous_transactions import Transaction, TransactionBucket, TransactionList, TransactionStream
from quorate.client.values import Codec, Got, Sibling
from quorate.client.write_context import WriteContext
from quorate.dynamo.ring.ring import Ring

if TYPE_CHECKING:
    from quorate.local_cluster import AsyncLocalCluster as LocalCluster
    from quorate.local_cluster import async_local as local

__all__ = [
    "Bucket",
    "Change",
    "Changes",
    "Client",
    "Codec",
    "Counter",
    "Entry",
    "Got",
    "Group",
    "Index",
    "Item",
    "List",
    "LocalCluster",
    "Lock",
    "Map",
    "Ring",
    "Set",
    "Sibling",
    "SortedSet",
    "Stream",
    "Transaction",
    "TransactionBucket",
    "TransactionList",
    "TransactionStream",
    "TypedBucket",
    "WriteContext",
    "connect",
    "local",
]

_LAZY_IMPORTS = {"LocalCluster": "AsyncLocalCluster", "local": "async_local"}


def __getattr__(name: str) -> Any:
    if name not in _LAZY_IMPORTS:
        raise AttributeError(f"module 'quorate.aio' has no attribute '{name}'")
    return getattr(import_module("quorate.local_cluster"), _LAZY_IMPORTS[name])
