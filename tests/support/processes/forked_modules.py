"""Preloads the modules that nodes and commands use, in the process from which `forked.py` forks them."""

import encodings.idna  # noqa: F401 - sockets import it on demand
import gc
import importlib

from quorate.cli.main import COMMANDS

_LAZILY_IMPORTED_MODULES = ("server.directory.healing", "adapters.storage.memory", "cli.connections.missing_node")

for name in (
    "server.process",
    *_LAZILY_IMPORTED_MODULES,
    *(f"cli.{module}" for module, _ in COMMANDS.values() if module),
):
    importlib.import_module(f"quorate.{name}")

# A node collects garbage when it starts. In a fork, that would copy every page of the imported modules.
gc.collect()
gc.freeze()
