"""The Redis protocol, RESP2 and RESP3. It accesses the node only through the `Store` interface.

Invariants: replies leave in the order of their commands, commands on the same key take effect in that order, every
command passes a check of rights, and no client can hold unbounded memory or stall the event loop.

Read `connection` first, then `routes/` for the code that runs a command, `traffic/` for the ordering, and `call` for
the link to the data layer. `commands/` has the handlers, and `server` assembles the parts.

Imports go one way. Each module imports only earlier ones in this list: `scripting/`, `listener`, `connection`, `call`,
`routes/`, `command_order`, `dispatch`, `commands/`, `server`.
"""
