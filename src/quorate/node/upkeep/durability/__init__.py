"""Answers clients' questions about durability, without any cost for the writes themselves.

`copies` finds out which replicas have a connection's writes, and `saves` whether the cluster's writes are on disk. Both
ask the other nodes through `responder`.

Rejected alternatives:
- Keep each write's acknowledgements. Every write path would pay for that, and the third arrives after the reply.
- Keep each connection's keys. A bulk load has too many, and a script need not name its keys.
- Replication offsets, as in Redis. A key has several coordinators, and links lose messages.
"""
