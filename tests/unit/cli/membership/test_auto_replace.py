"""The arguments and output of `quorate auto-replace`."""

import json

import pytest

from quorate.cli.main import run


def reply(**document):
    body = json.dumps(document).encode()
    return b"$%d\r\n%s\r\n" % (len(body), body)


@pytest.mark.parametrize(("delay", "delay_s", "warns"), [("30m", 1800, False), ("20", 20, True), ("off", 0, False)])
def test_only_a_short_delay_causes_a_warning(node, capfd, delay, delay_s, warns):
    assert run(["auto-replace", delay, "--node", node(reply(delay_s=delay_s)).address]) == 0
    assert ("warning" in capfd.readouterr().err) == warns


@pytest.mark.parametrize("arguments", [["0"], ["on"], ["0.5s"], ["31d"], ["30m", "--forget", "h4"]])
def test_invalid_arguments_are_refused(node, capfd, arguments):
    assert run(["auto-replace", *arguments, "--node", node(reply(delay_s=1)).address]) != 0
    assert capfd.readouterr().out == ""


def test_a_word_in_place_of_the_delay_gets_an_example(node, capfd):
    assert run(["auto-replace", "on", "--node", node(reply(delay_s=1)).address]) == 2
    assert "`quorate auto-replace 30m`, or off" in capfd.readouterr().err
