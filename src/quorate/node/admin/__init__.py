"""Operators' commands and reports, and the checks on who is a member.

Read `service` first, which assembles the commands. `plans` may use `buckets`, and both may use `reports`. `peers` uses
none of them.
"""
