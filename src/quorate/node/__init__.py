"""A full node: the Dynamo paper's node (`dynamo/`), plus one subfolder for each further feature.

Read `router` first, which chooses how each request is served, and then `node`, which assembles the parts.

- `context` holds the parts of the node that every feature may use. A feature registers its own message handlers.
- `path` is the coordinator's side of a request, and `replica` the side of the nodes that store the key.
- `store` is the interface that the front ends call, whereas `storage` is what the node keeps on disk.

Clocks, sockets, disks and randomness come only through `base.ports`, so the simulator runs this code unchanged. Each
folder lists its *pure* modules: they need no running node, and only they may be imported from outside a node.

Pure modules: `messages`, `requests`, `store`.
"""
