"""A class's behaviour is spread over at most three of our classes. Exception classes may be deeper."""

import importlib
import inspect

import pytest

from quorate.net.messages import PeerMessage
from tests.support.project.source_tree import PACKAGE, TESTING_PACKAGE, source_files

ANCESTORS_MAX = 2


def is_ours(kind):
    return str(kind.__module__).partition(".")[0] in (PACKAGE, TESTING_PACKAGE)


def is_only_a_new_tag(kind):
    """True for a message that adds no field and no method to its parent, and so has no behaviour of its own."""
    if not issubclass(kind, PeerMessage) or kind.__struct_fields__ != kind.__base__.__struct_fields__:
        return False
    return not any(map(inspect.isfunction, vars(kind).values()))


def walk_subclasses(kind):
    for child in type.__subclasses__(kind):
        yield child
        yield from walk_subclasses(child)


@pytest.mark.extended
def test_no_class_has_more_than_two_ancestors_from_this_project():
    for file in source_files("src"):
        name = file.path.removeprefix("src/").removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        if not name.endswith("__main__"):
            importlib.import_module(name)
    ancestors = {
        kind: list(filter(is_ours, kind.__mro__[1:]))
        for kind in walk_subclasses(object)
        if is_ours(kind) and not issubclass(kind, BaseException) and not is_only_a_new_tag(kind)
    }
    assert len(ancestors) > 500, "the classes were found"
    assert {kind: found for kind, found in ancestors.items() if len(found) > ANCESTORS_MAX} == {}
