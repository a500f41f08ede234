"""The help of `quorate backup` and `quorate relocate` matches what the commands do."""

from click.testing import CliRunner

from quorate.cli.membership.changes import relocate_command
from quorate.cli.recovery.backup import create_command


def test_the_help_of_the_keep_option_uses_one_name_for_its_argument() -> None:
    keep = next(option for option in create_command.params if option.name == "keep")
    assert f"--keep {keep.metavar}" in CliRunner().invoke(create_command, ["--help"]).output
    assert all(f" {name}" in keep.help for name in keep.metavar.split("|"))


def test_the_help_of_a_regional_backup_warns_about_buckets_in_other_regions() -> None:
    assert "buckets" in next(option for option in create_command.params if option.name == "region").help


def test_relocate_lists_its_region_option() -> None:
    assert "  --region " in CliRunner().invoke(relocate_command, ["--help"]).output
