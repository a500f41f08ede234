"""Runs the ring's Paxos (`metadata.paxos`) between nodes. Any feature changes the metadata through `decisions`."""
