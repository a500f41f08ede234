"""The data layer, which defines what commands mean, independent of any protocol.

An operation is a coroutine, or a function that returns one (`workspaces.operations`).
Its first argument is a `Session`:

    session = Session(Database(node, clock, scheduler, rng.random))
    run_command(session, counters.add(session, (b"visits", b"home"), 1), print)

Invariants: every read and write passes through the session, which checks the user's rights. An operation behaves the
same alone, in a transaction and in a script. A long operation yields to other requests.

`run_command.py` starts an operation, and `session.py` carries out its reads and writes. Read those first. `types/` has
the operations, and `transactions/` runs several of them atomically.

Each of these modules imports only those listed before it: `workspaces/`, `database`, `session`, `run_command`,
`transactions/`, `paged_reads`, `types/`, `typed/`, `indexes`, `tables/`.

Tests: `tests/guarantees/test_same_meaning.py`, `tests/guarantees/test_bounded_cost.py`.
"""
