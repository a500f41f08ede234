"""A full node: the paper's node in `dynamo/`, extended by one folder for each further subject.

Read `router` first, which chooses a path for each request, and then `node`, which assembles the parts.

- `context`: the parts of the node that each subject may use. A subject registers its own message handlers.
- `path` is the coordinator's side of a request, and `replica` the side of the nodes that store the key.
- `store` is the interface that the front ends call, whereas `storage` is what the node keeps on disk.

Clocks, sockets, disks and randomness come only through ports, so the simulator runs this code unchanged. Each folder
lists its *pure* modules: they need no running node, and only they may be imported from outside one.

Pure modules: `messages`, `requests`, `store`.
"""
