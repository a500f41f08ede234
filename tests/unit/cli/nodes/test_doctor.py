"""The human-readable output of `quorate doctor`."""

import pytest

from quorate.cli.nodes.start import _print_check


def test_doctor_output_separates_each_check_name_from_its_result(capsys: pytest.CaptureFixture[str]) -> None:
    _print_check("certificate", "problem", "the key does not fit")
    assert " certificate the key does not fit" in capsys.readouterr().out
