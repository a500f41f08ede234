"""Carries out the operators' calls (`interface.calls`) for all protocols. Read `dispatch` first.

The handlers here need the user's session or rights. All others belong to the node.
"""
