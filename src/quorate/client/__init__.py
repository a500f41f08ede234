"""The Python clients: an asynchronous and a synchronous one, around shared code that does no IO.

Reading order: `wire`, `values`, `policy`, `connections`, `calls`, and then the public classes in `asynchronous*`. The
modules `synchronous*` wrap those (see `blocking`).
"""
