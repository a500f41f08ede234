"""Imports what a node and the commands use, for the process from which `tests/forked.py` forks them."""

from __future__ import annotations

import gc
import importlib

from quorate.cli.main import COMMANDS

for name in ("server.process", *(f"cli.{module}" for module, _ in COMMANDS.values() if module)):
    importlib.import_module(f"quorate.{name}")

# A node collects garbage when it starts. In a fork, that would copy every page of the imported modules.
gc.collect()
gc.freeze()
