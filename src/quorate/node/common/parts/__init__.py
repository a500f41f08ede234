"""The parts of `node.common.context` other than the stores: peers, the queues of keys, and cross-region replication."""
