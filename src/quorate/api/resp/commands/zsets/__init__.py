"""Commands on sorted sets. Read `members` first. `scores` has the parsers and encoders that all of them share."""

from __future__ import annotations

from quorate.api.resp.commands.zsets import algebra, geo, members, ranges

_MODULES = (members, ranges, algebra, geo)
COMMANDS = [command for module in _MODULES for command in module.COMMANDS]
