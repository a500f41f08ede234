"""Runs clients that are not written in Python."""

import subprocess
from pathlib import Path

import pytest

from tests.foreign.installing import install_packages
from tests.support.project.programs import is_release_check, require_programs


def output_of(*arguments: str | int) -> str:
    require_programs(str(arguments[0]))
    done = subprocess.run([str(argument) for argument in arguments], capture_output=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.decode()


def provide_ioredis(folder: Path) -> None:
    """Let the scripts in `folder` load ioredis. Only a release check installs it: other runs need it on `NODE_PATH`."""
    require_programs("node")
    if is_release_check():
        (folder / "node_modules").symlink_to(install_packages("ioredis@6.2.0", for_node=True) / "node_modules")
    elif subprocess.run(["node", "-e", "require.resolve('ioredis')"], capture_output=True, check=False).returncode:
        pytest.skip("ioredis is not installed")
