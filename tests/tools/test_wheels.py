"""Which wheel `pip install` builds, on machines with and without a C compiler. The package is small, and its compiled
module is a placeholder."""

import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Final
from zipfile import ZipFile

import pytest

from tests.support.project.small_package import Package, clean_environment

pytestmark = pytest.mark.extended

ROOT: Final = Path(__file__).parents[2]
BUILD_WHEEL_SCRIPT: Final = "import build_backend; build_backend.build_wheel('dist')"
NO_COMPILER: Final = "no-such-compiler"


class Checkout:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.package = Package(path / "src")
        shutil.copytree(ROOT / "tools", path / "tools")
        for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE", "MANIFEST.in"):
            shutil.copy(ROOT / name, path)

    def run(self, program: str, **environment: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-c", program], cwd=self.path, capture_output=True, text=True, check=False,
            env={**clean_environment(), "PYTHONPATH": "tools:src", **environment},
        )  # fmt: skip

    def wheel(self, **environment: str) -> tuple[Path, str]:
        """Build a wheel, and return it with the build's output."""
        built = self.run(BUILD_WHEEL_SCRIPT, **environment)
        assert built.returncode == 0, built.stderr
        (wheel,) = (self.path / "dist").iterdir()
        return wheel, built.stdout

    def compile(self) -> str:
        """Install a compiled build of the current sources, and return its path within a wheel."""
        return str(self.package.build().relative_to(self.path / "src"))


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


def compiled_files_in(wheel: Path) -> list[str]:
    return [name for name in ZipFile(wheel).namelist() if name.startswith("quorate/compiled/")]


def test_without_a_compiler_the_wheel_is_plain_python(checkout: Checkout) -> None:
    wheel, said = checkout.wheel(CC=NO_COMPILER)
    assert wheel.name.endswith("-py3-none-any.whl")
    assert compiled_files_in(wheel) == []
    assert "install a C compiler" in said and f"{wheel.name}: plain Python" in said


def test_a_wheel_with_compiled_modules_is_tagged_for_this_python_and_has_only_the_newest_build(
    checkout: Checkout,
) -> None:
    checkout.compile()
    (checkout.package.path / "one.py").write_text("# changed\n")
    newest = checkout.compile()
    wheel, said = checkout.wheel(CC=NO_COMPILER)
    python = f"cp{sys.version_info.major}{sys.version_info.minor}"
    platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
    assert wheel.name.endswith(f"-{python}-{python}-{platform}.whl")
    assert compiled_files_in(wheel) == [newest], "and not the older build"
    assert f"{wheel.name}: with compiled modules" in said


def test_quorate_compile_0_builds_a_wheel_without_compiled_modules(checkout: Checkout) -> None:
    checkout.compile()
    wheel, _ = checkout.wheel(QUORATE_COMPILE="0")
    assert wheel.name.endswith("-py3-none-any.whl")
    assert compiled_files_in(wheel) == []


def test_a_source_distribution_can_build_a_wheel(checkout: Checkout, tmp_path_factory: pytest.TempPathFactory) -> None:
    checkout.compile()
    assert checkout.run("import build_backend; build_backend.build_sdist('dist')").returncode == 0
    (archive,) = (checkout.path / "dist").iterdir()
    folder = tmp_path_factory.mktemp("unpacked")
    shutil.unpack_archive(archive, folder)
    (checkout.path,) = folder.iterdir()
    wheel, _ = checkout.wheel(CC=NO_COMPILER)
    assert wheel.name.endswith("-py3-none-any.whl"), "compiled modules are not sources"
    assert (checkout.path / "tools/field_cache.h").exists(), "a machine with a compiler needs it"


def test_the_build_fails_if_compilation_is_required_and_there_is_no_compiler(checkout: Checkout) -> None:
    required = checkout.run(BUILD_WHEEL_SCRIPT, QUORATE_COMPILE="1", CC=NO_COMPILER)
    assert required.returncode != 0 and "could not be compiled" in required.stderr


def test_a_compile_error_in_the_sources_is_not_mistaken_for_a_missing_compiler(checkout: Checkout) -> None:
    (checkout.package.path / "one.py").write_text("def")
    assert checkout.run(BUILD_WHEEL_SCRIPT, QUORATE_COMPILE="1").returncode != 0
    wheel, said = checkout.wheel()
    assert wheel.name.endswith("-py3-none-any.whl")
    assert "The hot modules could not be compiled" in said
