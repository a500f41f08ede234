"""Gossip and failure detection: what a node knows about the other members (the paper's §4.8).

Read `peers` first: requests use it to choose whom to ask. Its opinions come from `failure_detector` and `silence`,
which `dynamo.health` drives. `gossip` is the protocol that spreads members' states, and `gossiper` runs it. `answers`
sends one question to several members.

A node's opinion of a peer is local and temporary. It decides which replicas and fallbacks are asked, never membership.
"""
