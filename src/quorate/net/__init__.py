"""TODO.

Pure modules: `address`, `age`, `codec`, `compression`, `framing`, `handshake`, `messages`.
"""
