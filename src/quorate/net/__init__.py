"""The protocol between nodes, without sockets: handshake, frames, messages and the requests in flight.

Read `messages` first. A connection starts with `handshake`. After that, `framing` cuts the stream into frames, `codec`
decodes them, and `dispatch` passes each message to its handler or to an operation in `requests`. `adapters.transport`
runs all this over TCP.

This folder defines no concrete message: each subject does so in its own `messages.py`. Invalid input from a peer raises
`PeerError`, which closes that connection and has no other effect. Every buffer is bounded.
"""
