"""The HTTP interface, for scripts, browsers and the dashboard. Read `routes` first.

`routes` declares every call once. Routing, parameter parsing and the OpenAPI document use these declarations.
`dispatch` takes a request through authentication and routing to its function in `handlers`, and `connection` limits
what one client can use. `direct` parses typical requests, and aiohttp all others. Every error is a `problems.Problem`.
This package reaches the node only through `Store`.

Imports go one way. Each module imports only earlier ones in this list: `connection`, `call`, `handlers/`, `routes`.
"""
