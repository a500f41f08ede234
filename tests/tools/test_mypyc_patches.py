"""The patches in tools/ apply to the installed mypyc, and stop the compilation if they do not."""

import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support.project.small_package import Package, clean_environment

pytestmark = pytest.mark.extended

SETUP = Path(__file__).parents[2] / "setup.py"
TOOLS = SETUP.with_name("tools")
GENERATE_C = "import setup; setup.extensions()"


@pytest.fixture
def build(monkeypatch, tmp_path):
    """The functions of the patches, in an empty folder."""
    monkeypatch.chdir(tmp_path)
    return SimpleNamespace(**runpy.run_path(str(TOOLS / "mypyc_patches.py")))


def test_the_patches_apply_to_the_installed_mypyc(tmp_path):
    package = Package(tmp_path / "src")
    (package.path / "one.py").write_text(
        "UNIT = 1j\ndef read(number: complex) -> object:\n    return number.__doc__, UNIT\n"
    )
    shutil.copy(SETUP, tmp_path)
    shutil.copytree(TOOLS, tmp_path / "tools")
    subprocess.run([sys.executable, "-c", GENERATE_C, "build_ext"], cwd=tmp_path, env=clean_environment(), check=True)
    assert (tmp_path / "build/__native_unit_0.c").read_text().startswith((TOOLS / "field_cache.h").read_text())
    assert "= READ_GLOBAL(" in (tmp_path / "build/__native_unit_0.c").read_text()
    assert "PyObject_CallOneArg(_m, value)" in (tmp_path / "build/misc_ops.c").read_text()
    assert "PyInit___init__" not in (tmp_path / "build/entry_points_0.c").read_text()


@pytest.mark.parametrize(
    "patch",
    [
        pytest.param(lambda build, file: build.throw_one_argument(file), id="runtime"),
        pytest.param(lambda build, file: build.join_generated_files([str(file)]), id="field cache"),
        pytest.param(lambda build, file: build.join_shims([build.Extension("one", [str(file)])]), id="shims"),
    ],
)
def test_unexpected_c_code_stops_the_compilation(build, patch):
    file = Path(f"{build.GENERATED}one.c")
    file.write_text("int written_by_another_mypyc;\n")
    with pytest.raises(SystemExit, match="no longer applies"):
        patch(build, file)


def test_the_compilation_stops_if_mypy_lacks_an_option_that_the_patches_need(build, monkeypatch):
    monkeypatch.setitem(sys.modules, "mypy.options", SimpleNamespace(PER_MODULE_OPTIONS=set(), Options=object))
    monkeypatch.setitem(sys.modules, "mypyc.build", SimpleNamespace(mypycify=None))
    with pytest.raises(SystemExit, match="no longer applies"):
        build.generate_c()
