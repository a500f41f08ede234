"""Which modules are compiled, and when the sources run instead."""

import ast
import sys
from functools import cache
from pathlib import Path

import pytest

from quorate import _compiled
from tests.support.project.small_package import EXTENSION_FILE, Package

SOURCE_FOLDER = _compiled.PACKAGE_PATH.parent
COMPILED_MODULES = _compiled.MODULES


@cache
def parse_source(file: str) -> ast.Module:
    return ast.parse((SOURCE_FOLDER / file).read_text())


@cache
def classes_and_imports(file: str) -> list[ast.AST]:
    """A module's classes and imports, at any depth."""
    return [
        node for node in ast.walk(parse_source(file)) if isinstance(node, ast.ClassDef | ast.Import | ast.ImportFrom)
    ]


@pytest.mark.extended
def test_compiled_modules_define_no_msgspec_structs() -> None:
    """mypyc drops the keyword arguments of a class definition, which would silently change a struct's encoding."""
    classes = [
        node for file in COMPILED_MODULES for node in classes_and_imports(file) if isinstance(node, ast.ClassDef)
    ]
    assert [one.name for one in classes if one.keywords or "Struct" in ast.unparse(ast.List(one.bases))] == []


@pytest.mark.extended
def test_the_build_requirements_list_every_package_that_compiled_modules_import() -> None:
    imported = set()
    for node in (node for file in COMPILED_MODULES for node in classes_and_imports(file)):
        if isinstance(node, ast.Import):
            imported.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            imported.add(str(node.module))
    packages = {name.partition(".")[0] for name in imported} - sys.stdlib_module_names - {"quorate", "mypy_extensions"}
    assigned = (node for node in parse_source("../tools/build_backend.py").body if isinstance(node, ast.Assign))
    (listed,) = (node.value for node in assigned if ast.unparse(node.targets[0]) == "TYPED_IMPORTS")
    packages -= {"aiohttp", "multidict"}  # tools/mypyc_patches.py compiles without their types.
    assert packages == set(ast.literal_eval(listed)), "correct TYPED_IMPORTS in tools/build_backend.py"


def test_compiled_modules_with_the_same_base_name_are_in_different_extensions() -> None:
    symbols = {(extension, name.rpartition(".")[2]) for name, extension in _compiled.ENTRY_POINTS.items()}
    assert len(symbols) == len(COMPILED_MODULES)


@pytest.mark.extended
def test_the_build_tracks_every_module_whose_constants_it_inlines() -> None:
    """mypyc writes the value of an imported `Final` constant into the machine code. After a change of the constant
    alone, the old value would go on running."""
    copied = set()
    for name in COMPILED_MODULES:
        text = (SOURCE_FOLDER / name).read_text()
        for node in classes_and_imports(name):
            if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("quorate"):
                origin = str(node.module).replace(".", "/")
                for alias in node.names:
                    if alias.name in _final_constant_names(f"{origin}.py"):
                        copied.add(f"{origin}.py")
                    module = f"{origin}/{alias.name}.py"
                    if any(
                        f"{alias.asname or alias.name}.{constant}" in text for constant in _final_constant_names(module)
                    ):
                        copied.add(module)
    assert copied == set(_compiled.CONSTANTS), "correct the list CONSTANTS in quorate/_compiled.py"


@cache
def _final_constant_names(file: str) -> set[str]:
    """Names of the `Final` constants of a module that is not compiled."""
    if file in COMPILED_MODULES or not (SOURCE_FOLDER / file).exists():
        return set()
    return {
        node.target.id
        for node in parse_source(file).body
        if isinstance(node, ast.AnnAssign)
        and isinstance(node.target, ast.Name)
        and "Final" in ast.dump(node.annotation)
    }


@pytest.fixture
def package(tmp_path: Path) -> Package:
    return Package(tmp_path)


def test_the_plain_sources_run_if_there_is_no_compiled_build(package: Package) -> None:
    assert package.ask().stdout.splitlines() == ["pure Python: not compiled", str(package.path / "one.py")]


def test_an_up_to_date_compiled_build_is_loaded(package: Package) -> None:
    package.build()
    done = package.ask()
    assert done.stdout.splitlines()[0] == "compiled"
    assert "ImportError" in done.stderr and EXTENSION_FILE in done.stderr, "it is no extension, and was loaded as one"


def test_the_plain_sources_can_be_selected_by_a_variable(package: Package) -> None:
    package.build()
    done = package.ask(QUORATE_PURE="1")
    assert done.stdout.splitlines() == ["pure Python: QUORATE_PURE=1", str(package.path / "one.py")]


@pytest.mark.parametrize("changed", ["quorate/one.py", _compiled.CONSTANTS[-1]])
def test_a_changed_source_file_runs_instead_of_its_outdated_compiled_build(package: Package, changed: str) -> None:
    package.build()
    (package.path.parent / changed).write_text("# changed\n")
    done = package.ask()
    assert done.stdout.splitlines() == [
        "pure Python: changed since they were compiled",
        str(package.path / "one.py"),
    ]


def test_a_process_that_started_without_a_compiled_build_does_not_load_one_later(package: Package) -> None:
    """A build that appears while a node runs must not be mixed with the sources that it has loaded."""
    program = (
        "from quorate import _compiled; build = _compiled.build_path(); "
        f"build.mkdir(parents=True); (build / '{EXTENSION_FILE}').write_text(''); "
        "import quorate.one; print(quorate.one.__file__)"
    )
    assert package.run(program).stdout.splitlines() == [str(package.path / "one.py")]


@pytest.mark.extended
def test_no_compiled_coroutine_waits_while_it_handles_an_exception() -> None:
    """mypyc corrupts the thread's exception state if such a coroutine is closed."""
    handlers = [
        (file, node)
        for file in COMPILED_MODULES
        for node in ast.walk(parse_source(file))
        if type(node) is ast.ExceptHandler
    ]
    waits = (ast.Await, ast.Yield, ast.YieldFrom)
    assert [(file, one.lineno) for file, node in handlers for one in ast.walk(node) if isinstance(one, waits)] == []
