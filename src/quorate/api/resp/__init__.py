"""The Redis protocol, RESP2 and RESP3. It knows a node only as a `Store`.

Invariants: replies leave in the order of their commands, commands on the same key take effect in that order, every
command passes a check of rights, and no client can hold unbounded memory or stall the event loop.

Read `connection` first, then `pipeline` for the ordering and `call` for the link to the data layer. `commands/` has the
handlers, and `server` assembles the parts.

Each of these modules imports only those listed before it: `scripting/`, `listener`, `connection`, `call`, `commands/`,
`server`.
"""
