"""Stores the libraries of FUNCTION LOAD, as the fields of one hash in a `conflicts=none` bucket of their own.

So they are replicated and backed up like all keys, and the rights to that bucket decide who may read and change them.
A node caches them for `_CACHE_LEASE_MS`. A change waits that long before it replies, so no later call runs the old
code.
"""

import re
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, Final

import hiredis
import msgspec

from quorate.api.resp import replies
from quorate.api.resp.scripting.sandbox import digest_of
from quorate.api.resp.scripting.scripts import RUN_LOCALLY_AFTER_DECLINE_MS, SCRIPT_CHANNEL, SCRIPT_FLAGS, Scripts
from quorate.base import steps
from quorate.base.databases import FUNCTIONS_BUCKET
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.limits import MIB, SCRIPTS_BYTES_MAX
from quorate.data.database import Database
from quorate.data.failures import Failed
from quorate.data.run_command import run_command
from quorate.data.session import Session
from quorate.data.tables.catalog import Catalog
from quorate.data.transactions.runner import atomically
from quorate.data.ttls import NEVER
from quorate.data.types import elements, hashes
from quorate.dynamo.versions.record import Context
from quorate.interface.store import Store
from quorate.values.elements.elements import HASH

LIBRARIES_CHANGED: Final = b"-- The libraries have changed."
"""A message on `SCRIPT_CHANNEL`."""
_LIBRARIES_KEY: Final = (FUNCTIONS_BUCKET, b"libraries")
UNREADABLE: Final = Failure("overloaded", "not done: this node cannot read the functions now; try again")
"""The failure of an FCALL inside a MULTI, which then fails or is retried as a whole."""
_CACHE_LEASE_MS: Final = 100
_VALID_NAME_PATTERN: Final = re.compile(rb"\w{1,256}")
_NAME_RULE: Final = "can only contain letters, numbers, or underscores(_) and must be at least one character long"


class Function(msgspec.Struct, frozen=True):
    """A function that a library registers."""

    name: str
    description: bytes | None
    flags: list[str]


class Library(msgspec.Struct, frozen=True):
    """A function library. It is stored as JSON in one field of the hash, so these fields are a storage format."""

    name: str
    code: bytes
    functions: list[Function]


_decode_library: Final = msgspec.json.Decoder(Library).decode


def compile_library(scripts: Scripts, code: bytes) -> Library:
    """Run a library's code to learn its functions. Raises `CallerError`."""
    if not code.startswith(b"#!"):
        raise CallerError("Missing library metadata")
    engine, *options = code.partition(b"\n")[0][:1024].split()
    if engine.lower() != b"#!lua":
        raise CallerError(f"Engine '{replies.quotable_text(engine[2:])}' not found")
    if len(options) != 1 or not options[0].startswith(b"name="):
        raise CallerError("Library name was not given, or other metadata was; begin with `#!lua name=mylib`")
    name = options[0].removeprefix(b"name=").strip(b'"')
    if not _VALID_NAME_PATTERN.fullmatch(name):
        raise CallerError(f"Library names {_NAME_RULE}")
    reader = hiredis.Reader()
    reader.feed(scripts.list_functions(code))
    functions = [_validate_function(*one) for one in reader.gets()]
    if not functions:
        raise CallerError("No functions registered")
    if len({one.name.lower() for one in functions}) < len(functions):
        raise CallerError("Function already exists in the library: two of its functions have the same name")
    return Library(name.decode(), code, functions)


def _validate_function(name: bytes, description: Any, flags: Any) -> Function:
    if not _VALID_NAME_PATTERN.fullmatch(name):
        raise CallerError(f"Function names {_NAME_RULE}")
    if not isinstance(description, bytes | None):
        raise CallerError("description argument given to redis.register_function must be a string")
    if not isinstance(flags, list) or not all(flag in SCRIPT_FLAGS for flag in flags):
        raise CallerError(f"unknown flag given; flags is a table with any of {b', '.join(SCRIPT_FLAGS).decode()}")
    return Function(name.decode(), description, [flag.decode() for flag in SCRIPT_FLAGS if flag in flags])


class Libraries:
    """Reads and changes the stored function libraries, and caches them on this node."""

    def __init__(self, store: Store, database: Database) -> None:
        self._store, self._database = store, database
        self._last_read_ms = -inf
        self._cached_version: Context | None = None
        self._functions_by_name: dict[bytes, tuple[Function, bytes, bytes]] = {}
        self._reading: tuple[float, list[Callable[[Failure | None], None]]] | None = None
        """When the latest unanswered read began, and who waits for it."""
        self._declined_ms: dict[bytes, float] = {}

    async def function(
        self, name: bytes, current_ids: bytes = b"", is_in_transaction: bool = False
    ) -> tuple[Function, bytes, bytes]:
        """Return a function, the id of its library in the script cache, and the library's code. Any user may call it.

        On a leader, `current_ids` comes from `find_ids` on the client's node. Cached code then needs no read.
        """
        known = self._functions_by_name.get(name.lower())
        if known is not None and known[1] in current_ids:
            return known
        if current_ids:  # Load the code in the background for later calls. The pause makes the leader decline this one.
            self._when_current(lambda _: None)
            await Session(self._database).pause()
        if failure := await steps.Wait[Failure | None](self._when_current):
            raise Failed(UNREADABLE if is_in_transaction else failure)
        if name.lower() not in self._functions_by_name:
            raise CallerError("Function not found")
        return self._functions_by_name[name.lower()]

    def find_ids(self, names: list[bytes], reply: Callable[[bytes], None]) -> None:
        """Reply with the concatenated ids of these functions' libraries, or with b"" if one cannot be found."""

        def on_current(failure: Failure | None) -> None:
            found = [self._functions_by_name.get(name.lower()) for name in names]
            ids = {one[1]: None for one in found if one is not None}
            reply(b"".join(ids) if failure is None and all(found) else b"")

        self._when_current(on_current)

    def was_declined(self, name: bytes) -> bool:
        """True if a leader has declined the function so recently that it should run on the client's node."""
        age_ms = self._database.clock.monotonic_ms() - self._declined_ms.get(name.lower(), -inf)
        return age_ms < RUN_LOCALLY_AFTER_DECLINE_MS

    def note_declined(self, name: bytes) -> None:
        self._declined_ms[name.lower()] = self._database.clock.monotonic_ms()

    def reload(self) -> None:
        """Read the libraries after a change, so that as a leader this node need not decline their first calls."""
        if self._reading is None:
            self._begin_read([])

    def _when_current(self, then: Callable[[Failure | None], None]) -> None:
        """Call `then` once the cache holds a read that began less than a lease before now."""
        oldest_ms = self._database.clock.monotonic_ms() - _CACHE_LEASE_MS
        if self._last_read_ms > oldest_ms:
            then(None)
        elif self._reading is not None and self._reading[0] > oldest_ms:
            self._reading[1].append(then)
        else:
            self._begin_read([then])

    def _begin_read(self, waiting: list[Callable[[Failure | None], None]]) -> None:
        def on_read(failure: Failure | None) -> None:
            if self._reading is reading:
                self._reading = None
            for then in waiting:
                then(failure)

        reading = self._reading = (self._database.clock.monotonic_ms(), waiting)
        session = Session(self._database)
        run_command(session, self._read(session, reading[0]), on_read)

    async def _read(self, session: Session, began_ms: float) -> None:
        version = (await session.get(_LIBRARIES_KEY)).context
        functions = self._functions_by_name
        if version != self._cached_version:
            functions = {}
            self._declined_ms = {}
            for library in await read_libraries(session):
                # EVALSHA looks up only lower-case ids, so it cannot run a library.
                digest = b"FUNCTION " + digest_of(library.code)
                functions |= {one.name.lower().encode(): (one, digest, library.code) for one in library.functions}
        if began_ms >= self._last_read_ms:
            self._last_read_ms = began_ms
            self._cached_version = version
            self._functions_by_name = functions

    def cached_code(self, name: bytes) -> bytes | None:
        """The code of a function's library, as this node last read it."""
        found = self._functions_by_name.get(name.lower())
        return None if found is None else found[2]

    async def change(self, session: Session, change: Callable[[Sequence[Library]], list[Library]] | None) -> None:
        """Replace the libraries by the result of `change`, which may run several times. None deletes them all."""

        async def body(inside: Session) -> None:
            before = [] if change is None else await read_libraries(inside)
            after = [] if change is None else _check_libraries(change(before))
            if not after or sorted(after, key=lambda one: one.name) != before:
                fields: list[elements.Member] = [(one.name.encode(), msgspec.json.encode(one)) for one in after]
                await elements.replace(inside, _LIBRARIES_KEY, HASH, fields, NEVER)

        await Catalog(self._store).prepare_bucket(session, FUNCTIONS_BUCKET)
        await atomically(session, [_LIBRARIES_KEY], body)
        self.reload()
        self._store.publish(SCRIPT_CHANNEL, LIBRARIES_CHANGED, True)
        await session.pause(_CACHE_LEASE_MS)


async def read_libraries(session: Session) -> list[Library]:
    """Return all libraries, ordered by name."""
    try:
        return [_decode_library(value) for _, value in await hashes.items(session, _LIBRARIES_KEY)]
    except msgspec.DecodeError:
        raise CallerError(
            f"the key {FUNCTIONS_BUCKET.decode()}:libraries does not hold function libraries; run FUNCTION FLUSH to "
            "reset it"
        ) from None


def _check_libraries(libraries: list[Library]) -> list[Library]:
    if sum([len(one.code) for one in libraries]) > SCRIPTS_BYTES_MAX:
        raise CallerError(
            f"function libraries can take at most {SCRIPTS_BYTES_MAX // MIB} MiB in total. Remove one with FUNCTION "
            "DELETE"
        )
    names: set[str] = set()
    for function in [function for library in libraries for function in library.functions]:
        if function.name.lower() in names:
            raise CallerError(f"Function {function.name} already exists")
        names.add(function.name.lower())
    return libraries
