"""Reloads the configuration file of a running node on SIGHUP.

The settings in `RELOADABLE_SETTINGS` change immediately. Other settings are fixed at the start or stored in the ring;
the log reports such changes and the next step. An invalid file changes nothing.

Changing a member's host, zone or weight moves data, so the node leaves that to the operator, who can review each plan.
The node logs the command to run, on a reload and at every start.
"""

import logging
import shlex
from collections.abc import Callable, Mapping
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from quorate.base.errors import CallerError, StartupError
from quorate.base.members import Member
from quorate.interface.membership import FIXED_REGION_MESSAGE
from quorate.server.configuration import NodeConfiguration, check_configuration

RELOADABLE_SETTINGS: Final = (
    "clock_skew_max_ms",
    "http_hosts",
    "log_format",
    "log_level",
    "request_timeout_ms",
    "sentinel_name",
    "tls_optional",
    "transaction_bytes_max",
    "transaction_keys_max",
    "transfer_percent",
    "value_bytes_max",
)
"""The settings that can be changed while the node runs."""
FILE_ONLY_SETTINGS: Final = ("tls_optional",)
"""The reloadable settings that only the configuration file can change. CONFIG SET refuses them."""
RING_LABEL_SETTINGS: Final = ("host", "region", "weight", "zone")
"""The settings that are stored in the ring, so that only an operator's command can change them."""

log = logging.getLogger("quorate.server")


class ConfigurationReloader:
    """The current configuration of a running node.

    `load` reads the file again, applies the command line, and raises `StartupError`; None if there is no file.
    """

    def __init__(
        self,
        configuration: NodeConfiguration,
        load: Callable[[], NodeConfiguration] | None,
    ) -> None:
        self._load_configuration = load
        self._current_settings = configuration
        """The settings in effect."""
        self._file_settings = configuration
        """The settings in the file."""
        self.apply: list[Callable[[NodeConfiguration], None]] = []
        """Callbacks that receive the new configuration after each change."""
        self.reread_callbacks: list[Callable[[], None]] = []
        """Callbacks for each SIGHUP, which reread files that the configuration names, such as certificates."""
        self.on_reloaded: list[Callable[[], None]] = []
        """Called after each SIGHUP that found a valid file."""

    @property
    def current(self) -> NodeConfiguration:
        return self._current_settings

    def reload(self) -> None:
        for read in self.reread_callbacks:
            read()
        if self._load_configuration is None:
            log.warning("SIGHUP: this node was started without --config, so there is no file to read again")
            return
        try:
            wanted = self._load_configuration()
        except StartupError as error:
            log.error("the configuration was not changed: %s", error)
            return
        self._file_settings, before = wanted, self._current_settings
        changed = [name for name in before.__struct_fields__ if getattr(before, name) != getattr(wanted, name)]
        applied = [name for name in changed if name in RELOADABLE_SETTINGS]
        waiting = [name for name in changed if name not in RELOADABLE_SETTINGS and name not in RING_LABEL_SETTINGS]
        self._current_settings = replace(before, **{name: getattr(wanted, name) for name in applied})
        if applied:
            self._run_apply_callbacks()
        text = "changed " + ", ".join(f"{name} to {getattr(wanted, name)}" for name in applied) if applied else ""
        restart = f"restart the node to change {', '.join(waiting)}" if waiting else ""
        log.info("read the configuration again: %s", "; ".join(filter(None, [text, restart])) or "nothing has changed")
        for tell in self.on_reloaded:
            tell()

    def settings(self) -> dict[str, str]:
        """Return the current values of the settings that `set` can change."""
        return {
            name: _as_text(getattr(self._current_settings, name))
            for name in RELOADABLE_SETTINGS
            if name not in FILE_ONLY_SETTINGS
        }

    def set(self, changes: Mapping[str, str]) -> None:
        """Change settings of this process, until it ends or reads its file again. Raises `CallerError`."""
        known = self.settings()
        unknown = [name for name in changes if name not in known]
        if unknown:
            exists = unknown[0] in NodeConfiguration.__struct_fields__
            why = "cannot be changed while the node runs" if exists else "is not a Quorate setting"
            names = ", ".join(["maxmemory", "maxmemory-policy", "notify-keyspace-events", *known])
            raise CallerError(f"'{unknown[0][:64]}' {why}. CONFIG SET takes {names}")
        values = {
            name: list(filter(None, text.split(","))) if name == "http_hosts" else text
            for name, text in changes.items()
        }
        try:
            wanted = msgspec.convert({**asdict(self._current_settings), **values}, NodeConfiguration, strict=False)
            check_configuration(wanted)
        except (msgspec.ValidationError, StartupError) as error:
            raise CallerError(str(error)) from None
        self._current_settings = wanted
        self._run_apply_callbacks()
        told = ", ".join(f"{name} to {getattr(wanted, name)}" for name in changes)
        log.info("a client changed %s, until this node restarts or reads its configuration again", told)

    def _run_apply_callbacks(self) -> None:
        for apply in self.apply:
            apply(self._current_settings)

    def check_labels(self, member: Member) -> None:
        """Log the command to run if this node's host, zone, weight or region differs from its configuration."""
        region = self._file_settings.region
        if region and member.region and region != member.region:
            has = f"the configuration has region {region}, and the cluster has '{member.region}'"
            log.warning("%s: %s", has, FIXED_REGION_MESSAGE)
        for text, command in label_changes(self._file_settings, member):
            log.warning("the configuration has %s. To apply this, run `%s`", text, command)


def _as_text(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return ",".join(value) if isinstance(value, list) else str(value)


def label_changes(configuration: NodeConfiguration, member: Member) -> list[tuple[str, str]]:
    """Return a (description, command) pair for each configured host, zone, region or weight that differs from the ring.
    The command applies the configured value.

    Settings that the configuration leaves out are ignored.
    """
    found = []
    places = {label: getattr(configuration, label) for label in ("host", "zone")}
    changed = {label: text for label, text in places.items() if text not in ("", getattr(member, label))}
    if changed:
        said = [f"{label} {text}, and the cluster has '{getattr(member, label)}'" for label, text in changed.items()]
        options = [f"--{label}={text}" for label, text in changed.items()]
        found.append((", and ".join(said), shlex.join(["quorate", "relocate", member.name, *options])))
    if configuration.region and not member.region:
        text = f"region {configuration.region}, and the cluster has none"
        found.append((text, shlex.join(["quorate", "relocate", f"--region={configuration.region}"])))
    if configuration.weight not in (None, member.weight):
        text = f"weight {configuration.weight}, and the cluster has {member.weight}"
        found.append((text, shlex.join(["quorate", "weight", member.name, str(configuration.weight)])))
    return found
