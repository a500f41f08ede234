"""docs/reference/configuration.md and deploy/quorate.toml, generated from the fields of `NodeConfiguration`."""

import ast
import inspect
import json
import textwrap
from typing import Any, Final, NamedTuple

import click
from tools.reference.markdown import document, table

from quorate.cli.nodes.start import start_command
from quorate.server.configuration import NodeConfiguration
from quorate.server.settings.reloading import RELOADABLE_SETTINGS

_COMMAND_LINE_ONLY = {"new_cluster", "accept_partial_transactions", "restored"}
_DEFAULT = " Default: "
_INTRODUCTION: Final = """
`quorate start --config FILE` reads a TOML file. Only `data` is required. Options on the command line override the file.
A node refuses to start if the file has an unknown setting.

```toml
data = "/var/lib/quorate"
peers = ["h1:7601", "h2:7601", "h3:7601"]
http_listen = "0.0.0.0:7501"
tls_certificate = "/etc/quorate/node.pem"
tls_key = "/etc/quorate/node.key"
zone = "a"
```

Other users can see command lines. Put `secret` and `password` in a file that only the node's user can read, or in the
environment as `QUORATE_SECRET` and `QUORATE_PASSWORD`. A node refuses such a file if all users can read it.

## Change a running node

Edit the file and send the process SIGHUP (`systemctl reload quorate`). These settings take effect immediately:
{applied}.
The log names any other changed setting, and the restart or command that it needs. An invalid file changes nothing.

The Redis command `CONFIG SET log_level debug` changes the same settings on one node, until it restarts or reloads.
At a host's shared port, it changes them on all workers, until the host restarts or reloads.
`CONFIG GET *` shows them. `as_redis` and `notify-keyspace-events` apply to all nodes, and persist.

## Settings
"""
_SAMPLE_HEAD = """\
# Every setting of a node. Remove the "#" before those that you change.
# Each shows its default, unless it is marked as an example. An empty value means the default in the comment.
# To serve clients on other machines, set either `tls_certificate` or `allow_clear_text`.
"""
_FIXED_DEFAULTS: Final = {"engine", "partitions", "grace_s", "conflicts"}
"""Settings that are empty by default. Their effective default is the word after "Default:" in the docstring."""
_EXAMPLES: Final = {"weight": 2, "workers": 4, "cache_bytes_max": 512 << 20}
"""Example values for the sample file, for settings whose default depends on the node."""


class Setting(NamedTuple):
    """One setting of the configuration file."""

    name: str
    value: Any
    """The field's default. "", 0 and [] may mean that the node chooses."""
    default: str
    """A description of the value that the node chooses if the setting is empty."""
    meaning: str
    option: str
    """The option of `quorate start`, if there is one."""


def settings() -> list[Setting]:
    """Return all settings of the configuration file, in the order of their fields."""
    body = ast.parse(inspect.getsource(NodeConfiguration)).body[0]
    assert isinstance(body, ast.ClassDef)
    options = {option.name: option.opts[0] for option in start_command.params if isinstance(option, click.Option)}
    values = dict(zip(NodeConfiguration.__struct_fields__, NodeConfiguration.__struct_defaults__, strict=True))
    found = []
    for field, text in zip(body.body, body.body[1:], strict=False):
        if not isinstance(field, ast.AnnAssign) or not isinstance(field.target, ast.Name):
            continue
        name = field.target.id
        assert isinstance(text, ast.Expr) and isinstance(text.value, ast.Constant), f"nothing explains {name}"
        if name not in _COMMAND_LINE_ONLY:
            meaning, _, default = " ".join(str(text.value.value).split()).partition(_DEFAULT)
            value = values[name] if isinstance(values[name], str | int | None) else []
            found.append(Setting(name, value, default.removesuffix("."), meaning, options.get(name, "")))
    return found


def page() -> str:
    """The text of docs/reference/configuration.md."""
    rows = [(f"`{row.name}`", row.option and f"`{row.option}`", _default(row), row.meaning) for row in settings()]
    introduction = _INTRODUCTION.format(applied=", ".join(f"`{name}`" for name in RELOADABLE_SETTINGS))
    return document("Configuration", introduction, table(("setting", "option", "default", "meaning"), rows))


def _default(setting: Setting) -> str:
    if isinstance(setting.value, bool):
        return f"`{json.dumps(setting.value)}`"
    return setting.default or (f"`{setting.value}`" if setting.value else "")


def sample() -> str:
    """The text of deploy/quorate.toml."""
    texts = [_SAMPLE_HEAD]
    for setting in settings():
        default = f" Default: {setting.default}." if setting.default else ""
        lines = textwrap.wrap(setting.meaning + default, 98)
        texts.append("".join(f"# {line}\n" for line in lines) + f"#{setting.name} = {_sample_value(setting)}\n")
    return "\n".join(texts)


def _sample_value(setting: Setting) -> str:
    """Format a value for the sample file. JSON's strings, numbers, booleans and lists are also valid TOML."""
    if setting.name in _EXAMPLES:
        return f"{_EXAMPLES[setting.name]}  # example"
    if setting.name in _FIXED_DEFAULTS:
        return json.dumps(type(setting.value)(setting.default.split()[0].strip("`")))
    return json.dumps(setting.value)
