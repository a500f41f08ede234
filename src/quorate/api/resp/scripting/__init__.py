"""Runs Lua scripts as transactions.

No script can abort the process, reach the machine, or stall other clients. Read `scripts` first, then `sandbox` and
`sandbox.lua`. `libraries` stores the code of FUNCTION LOAD. `codecs` and the other Lua files implement what scripts can
call, and `api.resp.commands.script_calls` runs their commands.
"""
