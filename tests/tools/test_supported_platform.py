"""A failed installation names the platform only if rocksdict's wheel is what it lacks."""

import os
import subprocess
import sys
from importlib.metadata import version
from zipfile import ZipFile

import pytest

from tests.support.project.source_tree import ROOT


def write_empty_wheel(folder, name, platform):
    stem = f"{name}-{version(name)}"
    with ZipFile(folder / f"{stem}-py3-none-{platform}.whl", "w") as wheel:
        wheel.writestr(f"{stem}.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version(name)}\n")
        wheel.writestr(f"{stem}.dist-info/WHEEL", "Wheel-Version: 1.0\n")


@pytest.mark.extended
@pytest.mark.parametrize(
    ("index", "is_blamed"),
    [({"click": "any", "rocksdict": "win_amd64"}, True), ({"click": "any", "rocksdict": "any"}, False), ({}, False)],
    ids=["no wheel", "another failure", "no index"],
)
def test_the_platform_is_blamed_only_for_a_missing_wheel(tmp_path, index, is_blamed):
    for name, platform in index.items():
        write_empty_wheel(tmp_path, name, platform)
    variables = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)}
    command = [sys.executable, ROOT / "tools" / "supported_platform.py"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert bool(done.returncode) == ("has no wheel for" in done.stderr) == is_blamed
