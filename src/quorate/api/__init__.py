"""The front ends: `resp/` (Redis), `http/` and `dynamodb/`.

Each parses requests, calls `quorate.data`, and encodes replies. None decides what a command writes, so a command means
the same in every protocol. The modules here are shared by all three. Start with `logins`.
"""
