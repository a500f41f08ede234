"""Chooses whether the hot modules run compiled or as plain Python.

mypyc compiles the hot modules (`compiled_modules.txt`) to machine code, from the same files that run without it. Each
build is a folder in `compiled/`. The folder's name is a digest of the sources that were compiled, and the folder is
moved into place only when it is complete.

A process chooses once, when it imports the package, and before it loads any of the package's other modules. If a build
of exactly the current sources exists, the process loads all hot modules from that folder. Otherwise it runs them all as
plain Python. So a new build can appear at any time, even while nodes run or start: they never load half a build, or a
build of other sources. QUORATE_PURE=1 selects plain Python. Tests, debuggers and the simulator's planted bugs need
that, because they replace functions, which is impossible in a compiled module.

Computing the digest adds three milliseconds to each start. Comparing file times instead would not work, because a
checkout or an installation changes them. Extensions are not stored beside the sources, because they could not be
replaced in one step there.

Other ways to speed up the hot path were rejected. Cython or Rust would mean a second program to verify. Compiling the
whole package takes long, and gains nothing outside the hot path. PyPy does not fit, because the storage engine, the
event loop and the codec are CPython extensions.
"""

import os
import sys
from collections import Counter
from collections.abc import Sequence
from importlib.machinery import EXTENSION_SUFFIXES, ExtensionFileLoader, ModuleSpec
from importlib.util import source_hash, spec_from_file_location
from pathlib import Path
from types import ModuleType

TYPE_CHECKING = False  # Avoids importing `typing`, as in `__init__.py`.
if TYPE_CHECKING:
    from typing import Final

PACKAGE_PATH: Final = Path(__file__).parent
BUILDS_PATH: Final = PACKAGE_PATH / "compiled"
_LIST_PATH: Final = PACKAGE_PATH / "compiled_modules.txt"
MODULES: Final = tuple(_LIST_PATH.read_text().split()) if _LIST_PATH.is_file() else ()
"""Files that are compiled, relative to the package's parent. None are in a zip file or a frozen application."""
CONSTANTS: Final = (
    "quorate/_platform.py",
    "quorate/adapters/storage/rocksdb_open.py",
    "quorate/adapters/storage/rocksdb_options.py",
    "quorate/api/dynamodb/call.py",
    "quorate/api/dynamodb/decoding.py",
    "quorate/api/dynamodb/legacy.py",
    "quorate/api/dynamodb/service.py",
    "quorate/api/http/framing.py",
    "quorate/api/http/problems.py",
    "quorate/api/logins.py",
    "quorate/api/password_uses.py",
    "quorate/api/resp/commands/scripts.py",
    "quorate/api/resp/commands/streams/syntax.py",
    "quorate/api/resp/peers/replica_roles.py",
    "quorate/api/resp/peers/sentinel.py",
    "quorate/api/resp/pops.py",
    "quorate/api/resp/scan_cursors.py",
    "quorate/api/resp/scripting/host_cache.py",
    "quorate/api/resp/scripting/libraries.py",
    "quorate/api/resp/scripting/sandbox.py",
    "quorate/api/resp/scripting/scripts.py",
    "quorate/api/resp/shapes/several_keys.py",
    "quorate/api/resp/subscriptions.py",
    "quorate/api/resp/tracking.py",
    "quorate/base/databases.py",
    "quorate/base/failure.py",
    "quorate/base/feature_level.py",
    "quorate/base/hyperloglog.py",
    "quorate/base/limits.py",
    "quorate/base/ranges.py",
    "quorate/base/reply_codes.py",
    "quorate/client/policy/window.py",
    "quorate/data/events.py",
    "quorate/data/failures.py",
    "quorate/data/session_settings.py",
    "quorate/data/tables/errors.py",
    "quorate/data/tables/expressions/reserved_words.py",
    "quorate/data/tables/expressions/syntax.py",
    "quorate/data/tables/limits.py",
    "quorate/data/tables/table.py",
    "quorate/data/types/lists.py",
    "quorate/dynamo/gossip/silence.py",
    "quorate/dynamo/quorum/batch_messages.py",
    "quorate/dynamo/ring/schemes.py",
    "quorate/dynamo/versions/record_types.py",
    "quorate/dynamo/write_flags.py",
    "quorate/interface/index_queries.py",
    "quorate/interface/notifications/protocol.py",
    "quorate/interface/partial_transactions.py",
    "quorate/interface/store.py",
    "quorate/metadata/bucket_epochs.py",
    "quorate/metadata/restores.py",
    "quorate/metadata/table_names.py",
    "quorate/metadata/users.py",
    "quorate/net/compression.py",
    "quorate/net/handshake.py",
    "quorate/net/heartbeats.py",
    "quorate/net/messages.py",
    "quorate/node/common/buckets/live_buckets.py",
    "quorate/node/common/limits/quotas.py",
    "quorate/node/common/pages/incremental_writes.py",
    "quorate/node/queries/indexes/builds.py",
    "quorate/node/queries/listing/messages.py",
    "quorate/replica/consensus/messages.py",
    "quorate/replica/consensus/record_edits.py",
    "quorate/storage/element_types.py",
    "quorate/values/collections/merge.py",
    "quorate/values/consensus/record_types.py",
    "quorate/values/crdt/messages.py",
    "quorate/values/crdt/takes.py",
    "quorate/values/elements/changes.py",
    "quorate/values/elements/media_types.py",
    "quorate/values/expiry/late_extensions.py",
    "quorate/values/indexes/declarations.py",
    "quorate/values/key_transactions.py",
    "quorate/values/pages/adoption.py",
    "quorate/values/put_runs.py",
    "quorate/values/requests.py",
    "quorate/values/transactions/protocol.py",
    "quorate/values/transactions/traces.py",
    "quorate/values/versions/delete_causes.py",
)
"""Files that are not compiled, but whose `Final` constants mypyc copies into compiled modules."""


def _find_entry_points() -> dict[str, str]:
    """Map each compiled module to the extension that holds its entry point.

    Python finds the entry point by the last part of the module's name. So modules whose names have the same last part
    need separate extensions.
    """
    seen: Counter[str] = Counter()
    found = {}
    for file in MODULES:
        name = file.removesuffix(".py").replace("/", ".")
        last = name.rpartition(".")[2]
        found[name] = f"entry_points_{seen[last]}"
        seen[last] += 1
    return found


ENTRY_POINTS: Final = _find_entry_points()
"""The small extension that starts each compiled module. The code of all modules is in `quorate__mypyc`."""


class CompiledModules:
    """Finds the hot modules in the folder of one build."""

    def __init__(self, build: Path) -> None:
        extensions = {**ENTRY_POINTS, "quorate__mypyc": "quorate__mypyc"}
        self._files_by_module = {
            name: f"{build / extension}{EXTENSION_SUFFIXES[0]}" for name, extension in extensions.items()
        }

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        file = self._files_by_module.get(name)
        return None if file is None else spec_from_file_location(name, file, loader=ExtensionFileLoader(name, file))


def run_upon_sources() -> None:
    """Restart this command with the plain Python sources, unless it already uses them."""
    if COMPILED:
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], {**os.environ, "QUORATE_PURE": "1"})


def build_path() -> Path:
    """Return the folder for a build of the current sources with this Python, whether or not it exists."""
    # Use the hash that Python uses for .pyc files, because `hashlib` is slow to import.
    root, digests = str(PACKAGE_PATH.parent), [EXTENSION_SUFFIXES[0].encode()]
    for name in ("quorate/_compiled.py", *MODULES, *CONSTANTS):
        with open(f"{root}/{name}", "rb", buffering=0) as file:  # noqa: PTH123
            digests.append(source_hash(file.read()))
    return BUILDS_PATH / source_hash(b"".join(digests)).hex()


def _reason_for_sources(build: Path | None) -> str:
    """Return why the plain Python sources are used, or "" if the compiled modules are."""
    if build is None:
        return "not compiled"
    if os.environ.get("QUORATE_PURE") == "1":
        return "QUORATE_PURE=1"
    return "" if build.exists() else "changed since they were compiled"


_BUILD_PATH = build_path() if BUILDS_PATH.exists() else None
REASON_FOR_SOURCES: Final = _reason_for_sources(_BUILD_PATH)
COMPILED: Final = not REASON_FOR_SOURCES
"""True if the compiled modules are in use."""
BUILD: Final = "compiled" if COMPILED else f"pure Python: {REASON_FOR_SOURCES}"

if COMPILED and _BUILD_PATH:
    sys.meta_path.insert(0, CompiledModules(_BUILD_PATH))
