"""The human-readable output of `quorate doctor`."""

from __future__ import annotations

import pytest

from quorate.cli.nodes.start import _print


def test_a_space_follows_the_name_of_each_check(capsys: pytest.CaptureFixture[str]) -> None:
    _print("certificate", "problem", "the key does not fit")
    assert " certificate the key does not fit" in capsys.readouterr().out
