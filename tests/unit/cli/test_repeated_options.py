"""No command drops a repeated option silently."""

from __future__ import annotations

import io
from contextlib import suppress

import click
import pytest

from quorate.cli.main import COMMANDS, cli, run


def leaves(command):
    if not isinstance(command, click.Group):
        return [command]
    return [leaf for one in command.commands.values() for leaf in leaves(one)]


def parse(command, arguments):
    with suppress(click.UsageError):  # The required arguments are missing.
        command.make_context(command.name, arguments)


@pytest.mark.extended
@pytest.mark.parametrize("name", COMMANDS)
def test_every_option_is_repeatable_or_warns(name, capsys, monkeypatch):
    monkeypatch.setattr(click.Command, "parse_args", lambda *_: [])  # Options such as --ca have effects.
    for command in leaves(cli.get_command(None, name)):
        for option in [one for one in command.params if isinstance(one, click.Option)]:
            flag = option.opts[0]
            first = [flag] if option.is_flag else [flag, *["secret1"] * option.nargs]
            second = option.secondary_opts if option.is_flag else [flag, *["secret2"] * option.nargs]
            parse(command, first + first)
            assert not capsys.readouterr().err
            parse(command, first + second)
            shown = capsys.readouterr().err
            assert (flag in shown) == (bool(second) and not option.multiple)
            assert "secret" not in shown


def test_a_script_can_still_override_an_option():
    context = cli.get_command(None, "get").make_context("get", ["b", "k", "--r", "1", "--r=2"])
    assert context.params["r"] == 2


def test_a_person_is_asked_if_the_option_selects_data(monkeypatch, capsys):
    terminal = io.StringIO("n\n")
    terminal.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", terminal)
    monkeypatch.setattr("socket.create_connection", lambda *_: pytest.fail("the command has run"))
    assert run(["backup", "./x", "--keep", "7", "--keep", "1"]) == 1
    assert "--keep" in capsys.readouterr().err
