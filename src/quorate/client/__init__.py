"""The Python clients: an asynchronous and a synchronous one, around shared code that does no IO.

Read the modules in this order, in which each imports only earlier ones: `values`, `fields`, `typed`, `wire`, `options`,
`policy`, `connections`, `calls`, and then the public classes in `asynchronous*`. The modules `synchronous*` wrap those
(see `blocking`).

Tests: `tests/guarantees/clients/`.
"""
