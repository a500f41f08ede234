"""Runs Lua scripts as transactions.

No script can abort the process, reach the machine, or stall other clients. Read `scripts` first, then `sandbox` and
`sandbox.lua`. `calls` runs a script's commands, and `libraries` stores the code of FUNCTION LOAD. `codecs` and the
other Lua files implement what scripts can call.
"""
