"""TODO.

Pure modules: `failure_detector`, `gossip`, `lost_contacts`, `messages`, `silence`.
"""
