"""The data layer: what commands mean, independent of any protocol.

An operation is a coroutine (`base.steps`) whose first argument is a `Session`:

    session = Session(Database(node, clock, scheduler, rng.random))
    session.run(counters.add(session, (b"visits", b"home"), 1), print)

`types/` has the operations, and `transactions/` runs several of them as one.
"""
