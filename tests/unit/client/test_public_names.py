"""The two clients have the same public names, and are imported only on first use."""

import asyncio
import inspect
import subprocess
import sys
import typing
from collections.abc import Awaitable, Callable, Iterator
from typing import Any
from unittest import mock

import pytest

import quorate
import quorate.aio
from quorate.client import synchronous
from quorate.client.blocking import Blocking
from tests.support.protocols.client_fakes import FakeCluster

Scenario = Callable[[Any, FakeCluster], Awaitable[None]]


def public_methods_of(kind: type) -> set[str]:
    return {name for name, member in vars(kind).items() if inspect.isfunction(member) and not name.startswith("_")}


def test_both_clients_have_the_same_names_and_arguments() -> None:
    assert synchronous.Bucket in Blocking.__subclasses__()
    for one in Blocking.__subclasses__():
        (other,) = typing.get_args(one.__orig_bases__[0])
        assert one.__doc__ and one.__doc__ == other.__doc__
        public = public_methods_of(one)
        assert public == public_methods_of(other)
        for method in public:
            first, second = inspect.signature(getattr(one, method)), inspect.signature(getattr(other, method))
            assert list(first.parameters.values()) == list(second.parameters.values()), method
            assert getattr(one, method).__doc__ == getattr(other, method).__doc__
    assert list(inspect.signature(quorate.connect).parameters.values()) == list(
        inspect.signature(quorate.aio.connect).parameters.values()
    )


@pytest.mark.extended
def test_importing_the_package_does_not_load_the_client() -> None:
    code = "import sys, quorate; assert not any('quorate.client' in m for m in sys.modules); quorate.connect"
    subprocess.run([sys.executable, "-c", code], check=True)
    assert all(getattr(quorate, name) is not None for name in quorate.__all__)
    with pytest.raises(AttributeError):
        _ = quorate.nothing


def test_the_synchronous_client_passes_on_the_errors_of_a_callers_function() -> None:
    def unknown(_: object) -> None:
        error = quorate.OutcomeUnknown("no answer")
        error.repeat = lambda timeout_ms: "context"
        raise error

    with FakeCluster(1) as cluster, quorate.connect(cluster.seeds) as db:
        with pytest.raises(StopIteration):
            db.bucket("b").update("k", lambda _: next(iter(())))
        with pytest.raises(quorate.OutcomeUnknown) as raised:
            db.bucket("b").update("k", unknown)
        assert raised.value.retry() == "context"


def test_a_synchronous_iteration_outlives_the_event_loop_in_which_it_began() -> None:
    async def first_of(keys: Iterator[str]) -> str:
        hooks = sys.get_asyncgen_hooks()
        first = next(keys)
        assert sys.get_asyncgen_hooks() == hooks
        return first

    with FakeCluster(1) as cluster, quorate.connect(cluster.seeds) as db:
        for key in "abc":
            db.bucket("b").put(key, "value")
        keys = db.bucket("b").keys()
        assert [asyncio.run(first_of(keys)), *keys] == ["a", "b", "c"]


def test_the_synchronous_classes_can_be_subclassed() -> None:
    class Audited(quorate.Bucket):
        """Its own words."""

    assert Audited.__doc__ == "Its own words."


def test_synchronous_methods_do_not_look_asynchronous() -> None:
    # `Mock` makes this check.
    assert not inspect.iscoroutinefunction(inspect.unwrap(quorate.Bucket.delete))
    assert not isinstance(mock.Mock(spec=quorate.Bucket).delete, mock.AsyncMock)
    assert typing.get_type_hints(quorate.Bucket.keys)["return"] == Iterator[str]
    assert "Async" not in str(inspect.signature(quorate.Bucket.keys))
