"""A missing program skips a test on a developer's machine, and fails it in CI."""

from pathlib import Path

import pytest

from tests.support.project.programs import DEBIAN_PACKAGES, require_programs

FAIL_AND_SKIP_EXCEPTIONS = (pytest.fail.Exception, pytest.skip.Exception)


@pytest.fixture(autouse=True)
def empty_path(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CI", "true")
    monkeypatch.delenv("RELEASE_CHECK", raising=False)


def outcome_of_need(*programs: str) -> str:
    try:
        require_programs(*programs)
    except FAIL_AND_SKIP_EXCEPTIONS as stop:
        return type(stop).__name__
    return "Ran"


@pytest.mark.parametrize("program", DEBIAN_PACKAGES)
def test_a_missing_external_program_fails_a_test_only_in_ci(program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert outcome_of_need("etcd", program) == "Failed"
    monkeypatch.delenv("CI")
    assert outcome_of_need(program) == "Skipped"


def test_ci_skips_a_test_whose_program_it_does_not_install() -> None:
    assert outcome_of_need("etcd") == "Skipped"


def test_any_missing_program_fails_a_release_check(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RELEASE_CHECK", "true")
    assert outcome_of_need("sidekiq") == "Failed"


def test_an_external_program_is_found_under_its_alternative_name(tmp_path: Path) -> None:
    (tmp_path / "redis-check-rdb").touch(mode=0o755)
    assert outcome_of_need("redis-server") == "Ran"
