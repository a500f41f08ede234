"""The parts of a node that all other folders of `node/` use.

Read `context` first: it is how a feature reaches the rest of the node. It is built from `peers`, `limits`, `regions`
and `writes`, and the other folders build on the context.
"""
