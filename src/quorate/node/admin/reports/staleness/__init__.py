"""Estimates how soon reads see writes, from measured latencies (Bailis et al., VLDB 2012).

Read `trials` first, which simulates writes and reads. `node.common.peers.one_way_latencies` measures their inputs,
`figures` turns the results into a document, and `service` answers requests.

Invariant: nothing is computed until an operator asks.
"""
