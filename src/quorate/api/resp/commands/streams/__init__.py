"""Commands on streams. `quorate.data.types.streams` has what they mean."""

from __future__ import annotations

from quorate.api.resp.commands.streams import entries, groups, info, reads

COMMANDS = [*entries.COMMANDS, *reads.COMMANDS, *groups.COMMANDS, *info.COMMANDS]
