"""The steps of deploy/Containerfile, on exactly its build context. Each stage is a folder.

To stay fast and offline, virtual environments start with the packages of this test run, and the compiled modules are a
placeholder. The steps that create the image's user need its base image, and are left out.
"""

import json
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from quorate import __version__
from tests.integration.containerfile import ROOT, build_context, parse_instructions
from tests.support.project.small_package import clean_environment, place_build

pytestmark = pytest.mark.integration

FAKE_PYTHON3_SCRIPT = """#!/bin/sh
set -e
[ "$1 $2" = "-m venv" ]
'{python}' -m venv --without-pip "$3"
echo '{packages}' > "$(echo "$3"/lib/*/site-packages)/packages.pth"
printf '#!/bin/sh\\nexec "$(dirname "$0")/python" -m pip "$@"\\n' > "$3/bin/pip"
chmod +x "$3/bin/pip"
"""
ABSOLUTE_PATH = re.compile(r"(?<=[\s=])(?=/)")


class ImageBuilder:
    """Runs the instructions of the Containerfile in local folders, without a container engine."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._context_folder = path / "context"
        for file in build_context():
            (self._context_folder / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / file, self._context_folder / file)
        self.root = self._workdir = path / "root"
        """The file system of the current stage."""
        self._current_stage = ""
        self.environment = {**clean_environment(), "PIP_NO_INDEX": "1", "PIP_COMPILE": "0"}
        self.environment["PATH"] = f"{self._provide_python()}:/usr/bin:/bin"

    def _provide_python(self) -> Path:
        packages, programs = self._path / "packages", self._path / "bin"
        packages.mkdir()
        programs.mkdir()
        for installed in Path(sysconfig.get_path("purelib")).iterdir():
            if "quorate" not in installed.name:
                (packages / installed.name).symlink_to(installed)
        (programs / "python3").write_text(FAKE_PYTHON3_SCRIPT.format(python=sys.executable, packages=packages))
        (programs / "python3").chmod(0o755)
        return programs

    def build(self) -> None:
        steps = {"FROM": self._from, "WORKDIR": self._change_folder, "COPY": self._copy, "RUN": self._run}
        steps["ENV"] = self._set_variable
        for keyword, text in parse_instructions():
            if keyword in steps:
                steps[keyword](text)
            else:
                assert keyword in ("ARG", "USER", "EXPOSE", "HEALTHCHECK", "ENTRYPOINT", "CMD"), "teach this test"

    def _from(self, text: str) -> None:
        # Every stage has the same folder, because a virtual environment contains its own path.
        if self._current_stage:
            self.root.rename(self._path / f"stage-{self._current_stage}")
        self._current_stage = text.partition(" AS ")[2] or "last"
        self._change_folder("/")

    def _inside(self, path: str) -> Path:
        return self.root / path[1:] if path.startswith("/") else self._workdir / path

    def _change_folder(self, text: str) -> None:
        self._workdir = self._inside(text)
        self._workdir.mkdir(parents=True, exist_ok=True)

    def _copy(self, text: str) -> None:
        *sources, target = text.split()
        origin = self._context_folder
        if sources[0].startswith("--from="):
            origin = self._path / f"stage-{sources.pop(0).removeprefix('--from=')}"
        for source in (origin / name.lstrip("/") for name in sources):
            assert source.exists(), f"COPY {text}: {source.name} is missing. Does .dockerignore exclude it?"
            if source.is_dir():
                shutil.copytree(source, self._inside(target), symlinks=True, dirs_exist_ok=True)
            else:
                shutil.copy(source, self._inside(target))

    def _run(self, text: str) -> None:
        if text.startswith("groupadd"):
            return
        if "QUORATE_COMPILE=1" in text:
            place_build(self._workdir / "src")
        subprocess.run(["sh", "-c", self._rooted(text)], cwd=self._workdir, env=self.environment, check=True)

    def _set_variable(self, text: str) -> None:
        name, _, value = self._rooted(text).partition("=")
        self.environment[name] = value.replace(f"${name}", self.environment.get(name, ""))

    def _rooted(self, text: str) -> str:
        return ABSOLUTE_PATH.sub(str(self.root), f" {text}").strip()


def test_the_image_builds_from_its_context_and_runs_its_command(tmp_path: Path) -> None:
    builder = ImageBuilder(tmp_path)
    builder.build()

    (packages,) = builder.root.glob("opt/quorate/lib/*/site-packages")
    sources = [file.removeprefix("src/") for file in build_context() if file.startswith("src/")]
    assert [file for file in sources if not (packages / file).exists()] == []
    assert list(packages.glob("quorate/compiled/*/*"))

    settings = dict(parse_instructions())
    entry_point = json.loads(settings["ENTRYPOINT"])
    environment = {**builder.environment, "QUORATE_PURE": "1"}
    subprocess.run([*entry_point, *json.loads(settings["CMD"])], env=environment, cwd=builder.root, check=True)
    assert __version__ in subprocess.check_output([*entry_point, "--version"], env=environment, text=True)
