"""Quorate's own commands, whose names begin with `KV.`. The Python clients and the command line use them.

Their replies keep their form across releases. Read `kv` first: it has Dynamo's get and put.
"""

from quorate.api.resp.commands.native import admin, exports, kv, queries, relay, routing, transact

_MODULES = (kv, exports, transact, queries, admin, routing, relay)
COMMANDS = [command for module in _MODULES for command in module.COMMANDS]
