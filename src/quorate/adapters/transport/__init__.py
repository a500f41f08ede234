"""The `Transport` port over TCP and TLS. `net` defines the protocol; this folder adds the sockets.

Read `tcp` first, which decides which connections exist, and then `connection`. `candidate` is the client for nodes that
have not joined yet. No message is delivered before its sender is authenticated, and every buffer and wait is bounded.
"""
