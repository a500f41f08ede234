"""Pub/sub between nodes: a published message goes only to the nodes that have subscribers for it.

Each channel has a *directory* in each region, a member that is chosen by the channel's hash (`directories`).

1. A client subscribes to `news` at n1. Before n1 confirms that, it registers at the directory, n7 (`registrations`).
2. A client publishes to `news` at n2, which asks n7 (`registry`), and sends the message to n1 (`publisher`).
3. From its second message on, n2 caches the answer. So n7 invalidates that before it confirms another registration.

Patterns are registered at all members, and so is a channel whose directory does not answer. Any doubt costs messages,
and loses none: a member whose registrations may be incomplete, as during a join, is sent everything.

Messages do not pass through the directory. That would reorder one client's messages to different channels, and would
add a hop to every message of a busy channel.

Read `service` first.
"""
