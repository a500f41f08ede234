"""Quorate's own commands, whose names begin with `KV.`. The Python clients and the command line use them.

Their replies keep their form across releases. Read `kv` first: it has Dynamo's get and put.
"""
