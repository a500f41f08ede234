"""A full node: the paper's node in `dynamo/`, extended by one folder for each further subject.

Read `router` first, which chooses a path for each request, and then `node`, which assembles the parts. Each subject
gets a `NodeContext`, defines its own messages, and registers its own handlers. Nothing here uses a clock, a socket, a
disk or randomness except through ports, so the simulator runs this code unchanged.

Pure modules: `messages`, `requests`, `store`.
"""
