"""The examples that start their own cluster run, and the recipe "Test your application" works from a wheel."""

import ast
import shutil
import subprocess
import sys
import sysconfig
from zipfile import ZipFile

import pytest

import quorate
from tests.support.processes.cluster import ENVIRONMENT
from tests.support.project.documents import DOCS, ROOT, code_blocks_in

pytestmark = pytest.mark.integration

EXAMPLES_FOLDER = ROOT / "examples"
SHOP_FOLDER = EXAMPLES_FOLDER / "shop"


def run_command(*command, folder=ROOT, exit_code=0, **variables):
    done = subprocess.run(command, cwd=folder, env=ENVIRONMENT | variables, capture_output=True, text=True, check=False)
    assert done.returncode == exit_code, done.stdout + done.stderr
    return done.stdout


def test_examples_import_only_public_names():
    for path in EXAMPLES_FOLDER.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import | ast.ImportFrom):
                prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
                ours = {name for alias in node.names if (name := prefix + alias.name).startswith("quorate")}
                assert ours <= {"quorate", *(f"quorate.{name}" for name in quorate.__all__)}, path


def test_the_cart_example_keeps_the_changes_of_both_sides_of_a_partition():
    assert run_command(sys.executable, EXAMPLES_FOLDER / "cart_partition.py").splitlines() == [
        "The cart has 6 eggs, 1 milk",
        "n3 is cut off from n1 and n2.",
        "At n1, add 2 eggs and remove the milk: 8 eggs",
        "At n3, add 4 eggs and 1 tea: 10 eggs, 1 milk, 1 tea",
        "The network is back. n1 has 12 eggs, 1 tea, and n3 has 12 eggs, 1 tea",
    ]


def test_the_cart_story_example_loses_no_item_and_revives_no_removed_one():
    assert run_command(sys.executable, EXAMPLES_FOLDER / "cart_story.py").endswith(
        "Nothing was lost, and nothing came back.\n"
    )


def test_the_testing_recipe_contains_an_exact_copy_of_the_shop_examples_test():
    test = (SHOP_FOLDER / "test_shop.py").read_text()
    assert code_blocks_in("python", DOCS / "recipes" / "test-your-application.md") == [test]


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """Return the Python of a virtual environment with a wheel of this checkout, and the dependencies of this test
    run."""
    folder = tmp_path_factory.mktemp("wheel")
    source, environment = folder / "source", folder / "venv"
    left_out = shutil.ignore_patterns("__pycache__", "compiled", "*.egg-info")
    for name in ("src", "tools"):
        shutil.copytree(ROOT / name, source / name, ignore=left_out)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    build = "import build_backend; build_backend.build_wheel('dist')"
    run_command(sys.executable, "-c", build, folder=source, PYTHONPATH="tools:src", QUORATE_COMPILE="0")
    run_command(sys.executable, "-m", "venv", "--without-pip", environment)
    (packages,) = environment.glob("lib/*/site-packages")
    with ZipFile(*(source / "dist").iterdir()) as wheel:
        wheel.extractall(packages)
    (packages / "borrowed.pth").write_text(sysconfig.get_path("purelib"))
    shutil.rmtree(source)
    return environment / "bin" / "python"


def test_the_testing_recipe_passes_outside_the_checkout(installed, tmp_path):
    shutil.copytree(SHOP_FOLDER, tmp_path, dirs_exist_ok=True)
    assert str(ROOT) not in run_command(installed, "-c", "import quorate; print(quorate.__file__)", folder=tmp_path)
    assert "1 passed" in run_command(installed, "-m", "pytest", "-q", "-p", "no:schemathesis", folder=tmp_path)


@pytest.mark.slow
def test_mypy_accepts_the_recipe_and_rejects_a_put_of_the_wrong_type(installed, tmp_path):
    shutil.copytree(SHOP_FOLDER, tmp_path, dirs_exist_ok=True)
    mypy = (installed, "-m", "mypy", "--strict", ".")
    run_command(*mypy, folder=tmp_path)
    application = tmp_path / "shop.py"
    application.write_text(application.read_text().replace("    return app", '    carts.put("a", 5)\n    return app'))
    assert "[arg-type]" in run_command(*mypy, folder=tmp_path, exit_code=1)


def test_the_tutorials_service_passes_the_tutorials_test(tmp_path):
    _, service, test = code_blocks_in("python", DOCS / "start" / "tutorial.md")
    (tmp_path / "bookshop.py").write_text(service)
    (tmp_path / "test_bookshop.py").write_text(test)
    command = (sys.executable, "-m", "pytest", "-p", "pytest_quorate")
    assert "1 passed" in run_command(*command, folder=tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
