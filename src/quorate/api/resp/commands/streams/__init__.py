"""Commands on streams. They are implemented in `quorate.data.types.streams`. Start with `entries`."""

from quorate.api.resp.commands.streams import entries, groups, info, reads

COMMANDS = [*entries.COMMANDS, *reads.COMMANDS, *groups.COMMANDS, *info.COMMANDS]
