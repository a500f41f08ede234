"""The function behind each route in `api.http.routes`. A handler returns a response or raises `Problem`.

Read `values` first. `siblings` and `conditions` have the parts that several handlers share.
"""
