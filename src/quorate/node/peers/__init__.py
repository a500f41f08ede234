"""What a full node does when it meets its peers, beyond the paper's failure detection (`dynamo.gossip`).

Read `introductions` first: a member counts as connected only after both sides have described their stores.
`incarnations` has the rules that detect a store that was restored from an older copy, and `known_incarnations` applies
them. `clocks` stops a node whose clock is wrong, and `newcomers` limits what non-members may send.

Pure modules: `incarnations`, `lost_contacts`, `messages`.
"""
