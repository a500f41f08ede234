"""Lets `quorate up --as-redis` convert a cluster that was created without that option."""

import asyncio
import sys
from contextlib import suppress
from dataclasses import dataclass

from quorate._process import environment_without_settings, quorate_command
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.nodes.supervisor import Supervisor, program_name


@dataclass(repr=False, kw_only=True)
class ConvertingSupervisor(Supervisor):
    """Runs `quorate as-redis` on this terminal before it announces the cluster. If that fails, it stops the nodes."""

    password: str
    yes: bool

    def __post_init__(self) -> None:
        super().__post_init__()
        self._conversion: asyncio.Task[None] | None = None
        self._is_converted = False

    def _is_ready(self) -> bool:
        if self._conversion is None and super()._is_ready():
            self._conversion = self._group.create_task(self._convert())
        return self._is_converted

    async def _convert(self) -> None:
        node = self._running_children()[0].listen["client"]
        process = await asyncio.create_subprocess_exec(
            *quorate_command("as-redis", "--node", node, *(["--yes"] if self.yes else [])),
            stdout=sys.stderr if self.as_events else None,
            env=environment_without_settings() | ({"QUORATE_PASSWORD": self.password} if self.password else {}),
        )
        try:
            self._is_converted = await process.wait() == OK
        finally:
            with suppress(ProcessLookupError):
                process.kill()
        if not self._is_converted:
            advice = f"Resume it without --as-redis. You can then run `{program_name()} as-redis`, with its options."
            self._print_notice(f"The cluster was not converted. {advice}", "red")
            self._stop_requests = max(self._stop_requests, 1)
        self._changed.set()

    async def _stop_nodes(self) -> int:
        if self._conversion is not None:
            self._conversion.cancel()
        code = await super()._stop_nodes()
        return code if self._is_converted else ERROR
