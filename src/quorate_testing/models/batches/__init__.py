"""A model of program batches: how one node sends its connections' commands to the leaders of `conflicts=none` keys.

`protocol` is the specification: read it first. `search` checks every state that a small scenario can reach, and `bugs`
removes one rule at a time to show that the rule is needed and that the search notices.

The model assumes that a group's log is correct (`models.groups`), and that a transaction on the client's node takes
effect once. That node never crashes, and never stops asking for an outcome. Only safety is checked, not progress.
"""
