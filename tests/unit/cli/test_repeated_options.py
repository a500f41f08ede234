"""No command drops a repeated option silently."""

import click
import pytest

from quorate.cli.main import COMMANDS, cli, run


def leaves(command):
    if not isinstance(command, click.Group):
        return [command]
    return [leaf for one in command.commands.values() for leaf in leaves(one)]


def parse(command, arguments):
    try:
        command.make_context(command.name, arguments)
    except click.UsageError as error:
        click.echo(error.message, err=True)


@pytest.mark.extended
@pytest.mark.parametrize("name", COMMANDS)
def test_every_option_is_repeatable_or_reported(name, capsys, monkeypatch):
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


def test_a_bucket_property_with_two_values_is_refused(monkeypatch):
    monkeypatch.setattr("socket.create_connection", lambda *_: pytest.fail("the command has run"))
    assert run(["bucket", "set", "carts", "ttl=60", "ttl=6"]) == 2


def test_a_script_can_still_override_an_option():
    context = cli.get_command(None, "get").make_context("get", ["b", "k", "--r", "1", "--r=2"])
    assert context.params["r"] == 2


@pytest.mark.parametrize(
    "line",
    ["keys b --prefix a --prefix b", "backup ./x --keep 7 --keep 1", "bucket load b - --key sensor --key minute --yes"],
)
def test_a_repeated_option_that_selects_data_is_refused(monkeypatch, capsys, line):
    monkeypatch.setattr("socket.create_connection", lambda *_: pytest.fail("the command has run"))
    assert run(line.split()) == 2
    assert "Give it once" in capsys.readouterr().err
