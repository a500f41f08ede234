"""Explains a failed installation if rocksdict, which has no source distribution, has no wheel for this platform.

It asks pip, because a list of platforms here would go out of date.
"""

import platform
import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path

PORTABLE_PACKAGE = "click"
"""A dependency that fits every platform. If pip cannot find it either, the index is at fault."""


def has_wheel(requirement: str) -> bool:
    options = ["--dry-run", "--ignore-installed", "--no-deps", "--only-binary=:all:", "--retries=1"]
    command = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", *options, requirement]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def main() -> None:
    project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
    [rocksdict] = [one for one in project["dependencies"] if one.startswith("rocksdict")]
    if not has_wheel(rocksdict) and has_wheel(PORTABLE_PACKAGE):
        python = f"{platform.python_implementation()} {platform.python_version()}"
        sys.exit(
            f"\nQuorate's server cannot be installed here. Its storage library, {rocksdict}, has no wheel for {python} "
            f"on {sysconfig.get_platform()}, and no source distribution.\n"
            "Use CPython with the GIL, on Linux or macOS, on x86-64 or 64-bit Arm.\n"
            "The client does not need that library: pip install ./packages/client"
        )


if __name__ == "__main__":
    main()
