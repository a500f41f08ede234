"""What `node.common.context` holds beside the stores: peers, the queues of keys, and cross-region replication."""
