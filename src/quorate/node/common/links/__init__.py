"""Flow control for all bulk traffic: writes to other regions, pages, hints, repair and transfers.

A node has one *link* to each other region, and one to each peer in its own. Bulk messages wait in the link's queues
instead of in sockets and routers, so pings, votes and clients' requests pass them. A message's time limit begins when
it leaves the queue, so a full link carries nothing that the receiver must drop as late.

Read `window` first, then `link` and `service`.

Rejected alternatives:
- A fixed limit on the bytes in flight. It either floods a narrow link or throttles a wide one.
- A second connection for bulk traffic. TCP fills the routers' queues, which both connections share.
"""
