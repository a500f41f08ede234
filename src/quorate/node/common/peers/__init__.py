"""What a node knows about its peers: lost connections, clocks, latencies, and whether to wait for a silent one.

Read `node_peers` first.
"""
