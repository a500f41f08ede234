"""Stops a build on a version of Python that Quorate does not support. This file must run on old versions too.

pip checks `requires-python` only after it has installed the build's requirements, and those would fail first.
"""

import re
import sys
from pathlib import Path


def check() -> None:
    project = (Path(__file__).parents[1] / "pyproject.toml").read_text()
    versions = re.findall(r'"Programming Language :: Python :: (3\.\d+)"', project)
    running = f"{sys.version_info[0]}.{sys.version_info[1]}"
    if running not in versions:
        raise SystemExit(
            f"Quorate needs Python {versions[-1]}, and this is Python {running}. "
            f"Use a supported version: python{versions[-1]} -m pip install .\n"
            "For the clients and the pytest plugin alone, which also run on newer versions: "
            "pip install ./packages/client"
        )
