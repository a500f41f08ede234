"""Generates deploy/kubernetes.yaml from the Helm chart without its hooks: `python -m tools.kubernetes`."""

import re
import subprocess
from pathlib import Path
from typing import Final

DEPLOY: Final = Path(__file__).parents[1] / "deploy"
HEADER: Final = """\
# A cluster of three nodes, for installation without Helm. docs/operate/containers.md shows how to install it.
# Generated from deploy/helm by `python -m tools.kubernetes`. Do not edit.
"""


def manifests() -> str:
    command = ["helm", "template", "quorate", str(DEPLOY / "helm"), "--set=plainRollout=true"]
    rendered = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    return HEADER + re.sub(r"^(# Source: .*)?\n", "", rendered, flags=re.MULTILINE)


if __name__ == "__main__":
    (DEPLOY / "kubernetes.yaml").write_text(manifests())
