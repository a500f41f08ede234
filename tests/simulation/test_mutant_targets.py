"""Each planted bug still fits the code that it patches. These tests notice a refactoring without running a seed."""

import inspect
import re
from functools import cache
from pathlib import Path

import pytest

import quorate
import quorate_testing
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutants

pytestmark = pytest.mark.sources


@cache
def attributes_in_use():
    """Return every attribute name that the source code uses, outside the planted bugs."""
    paths = [path for package in (quorate, quorate_testing) for path in Path(package.__file__).parent.rglob("*.py")]
    texts = [path.read_text(encoding="utf-8") for path in paths if path.parent.name != "mutants"]
    return {name for text in texts for name in re.findall(r"\.(\w+)", text)}


def is_used(target, name):
    if name.startswith("__") or name in attributes_in_use():
        return True
    # A patch of a module does not reach the modules that have imported the name from it.
    return inspect.ismodule(target) and len(re.findall(rf"\b{name}\b", inspect.getsource(target))) > 1


def has_compatible_signature(replacement, genuine):
    parameters = inspect.signature(genuine).parameters.values()
    positional = [one for one in parameters if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)]
    keywords = {one.name: one for one in parameters if one.kind is one.KEYWORD_ONLY}
    try:
        inspect.signature(replacement).bind(*positional, **keywords)
    except TypeError:
        return False
    return True


def missing_attributes(replacement, owner):
    """The attributes of `self` that `replacement` uses, and that neither `owner` nor its ancestors mention."""
    used = set(re.findall(r"\bself\.(\w+)", inspect.getsource(replacement))) - set(dir(owner))
    modules = [inspect.getmodule(one) for one in owner.__mro__ if one.__module__.startswith("quorate")]
    return {name for name in used if not any(re.search(rf"self\.{name}\b", inspect.getsource(one)) for one in modules)}


class CheckedPatches(Patches):
    def replace(self, target, name, value):
        genuine = super().replace(target, name, value)
        assert is_used(target, name), f"nothing uses {target.__name__}.{name}"
        if inspect.isfunction(genuine) and inspect.isfunction(value):
            assert has_compatible_signature(value, genuine), f"{name} now takes {inspect.signature(genuine)}"
            if inspect.isclass(target):
                assert not missing_attributes(value, target)
        return genuine


def check(plant):
    patches = CheckedPatches()
    try:
        plant(patches)
    finally:
        patches.undo()


@pytest.mark.parametrize("name", sorted(mutants()))
def test_each_planted_bug_still_applies_to_the_code_that_it_patches(name):
    check(mutants()[name].plant)


@pytest.mark.parametrize(
    ("name", "replacement"),
    [
        ("renamed", lambda self: None),
        ("__init__", lambda self, removed: None),
        ("__init__", lambda self: self.renamed),
    ],
    ids=["target", "parameter", "attribute"],
)
def test_a_planted_bug_that_no_longer_fits_the_code_fails_the_check(name, replacement):
    with pytest.raises((AssertionError, AttributeError)):
        check(lambda patches: patches.replace(Patches, name, replacement))
