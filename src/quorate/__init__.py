"""Quorate: an always-writable, Dynamo-style key-value store.

``quorate.connect`` opens a synchronous client, ``quorate.aio.connect`` an asynchronous one. ``quorate.local`` starts a
cluster on this machine. ARCHITECTURE.md has the reading path through the layers.

The public names are looked up when they are first used, so that a node, which imports the same package, never loads
the client.
"""

from importlib import import_module

# This must be imported first, because it decides how the package's other modules are loaded.
from quorate import _compiled as _compiled

TYPE_CHECKING = False  # Defined here, because importing `typing` would take longer than running the rest of this file.
if TYPE_CHECKING:
    from typing import Any

    from quorate import aio
    from quorate.base.errors import (
        BatchError,
        BucketFull,
        CallerError,
        ConditionNotMet,
        Forbidden,
        LockNotHeld,
        OutcomeUnknown,
        Overloaded,
        QuorateError,
        SiblingsError,
        StartupError,
        Unavailable,
        WrongType,
    )
    from quorate.client.asynchronous_indexes import Change
    from quorate.client.asynchronous_queues import Entry, Item
    from quorate.client.synchronous import (
        Bucket,
        Changes,
        Client,
        Index,
        Transaction,
        TransactionBucket,
        TypedBucket,
        connect,
    )
    from quorate.client.synchronous_collections import Counter, Map, Set, SortedSet
    from quorate.client.synchronous_locks import Lock
    from quorate.client.synchronous_queues import Group, List, Stream, TransactionList, TransactionStream
    from quorate.client.values import Codec, Got, Sibling
    from quorate.client.write_context import WriteContext
    from quorate.dynamo.ring.ring import Ring
    from quorate.local_cluster import LocalCluster, local

__version__ = "0.18.0"

__all__ = [
    "BatchError",
    "Bucket",
    "BucketFull",
    "CallerError",
    "Change",
    "Changes",
    "Client",
    "Codec",
    "ConditionNotMet",
    "Counter",
    "Entry",
    "Forbidden",
    "Got",
    "Group",
    "Index",
    "Item",
    "List",
    "LocalCluster",
    "Lock",
    "LockNotHeld",
    "Map",
    "OutcomeUnknown",
    "Overloaded",
    "QuorateError",
    "Ring",
    "Set",
    "Sibling",
    "SiblingsError",
    "SortedSet",
    "StartupError",
    "Stream",
    "Transaction",
    "TransactionBucket",
    "TransactionList",
    "TransactionStream",
    "TypedBucket",
    "Unavailable",
    "WriteContext",
    "WrongType",
    "aio",
    "connect",
    "local",
]

_MODULE_OF = dict.fromkeys(("Bucket", "Client", "Transaction", "TypedBucket", "connect"), "quorate.client.synchronous")
_MODULE_OF |= dict.fromkeys(("Changes", "Index", "Lock", "TransactionBucket"), "quorate.client.synchronous")
_MODULE_OF |= dict.fromkeys(("Counter", "Map", "Set", "SortedSet"), "quorate.client.synchronous_collections")
_MODULE_OF |= dict.fromkeys(("Group", "List", "Stream"), "quorate.client.synchronous_queues")
_MODULE_OF |= dict.fromkeys(("TransactionList", "TransactionStream"), "quorate.client.synchronous_queues")
_MODULE_OF |= dict.fromkeys(("Entry", "Item"), "quorate.client.asynchronous_queues")
_MODULE_OF |= {"Change": "quorate.client.asynchronous_indexes", "Ring": "quorate.dynamo.ring.ring"}
_MODULE_OF |= dict.fromkeys(("Codec", "Got", "Sibling"), "quorate.client.values")
_MODULE_OF |= {"WriteContext": "quorate.client.write_context"}
_MODULE_OF |= dict.fromkeys(("LocalCluster", "local"), "quorate.local_cluster")


def __getattr__(name: str) -> Any:
    if name == "aio":
        return import_module("quorate.aio")
    if name not in __all__:
        raise AttributeError(f"module 'quorate' has no attribute '{name}'")
    return getattr(import_module(_MODULE_OF.get(name, "quorate.base.errors")), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
