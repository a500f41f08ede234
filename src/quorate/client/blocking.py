"""Turns the classes of the asynchronous client into those of the synchronous one, without an event loop.

Their coroutines await nothing but `Calls`. With `SyncCalls`, which blocks instead of suspending, a coroutine therefore
runs to its end in one step, on the caller's thread.

A hidden event loop for the asynchronous client would also work, but each call would pay for a thread switch.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from functools import cache, partial, wraps
from types import GenericAlias, NoneType
from typing import Any, Concatenate, Generic, ParamSpec, TypeAlias, TypeVar, cast, get_args, get_origin

from quorate.base.errors import BatchError, OutcomeUnknown

Inner = TypeVar("Inner")
P = ParamSpec("P")
T = TypeVar("T")


class Blocking(Generic[Inner]):
    """A class of the synchronous client. It wraps the asynchronous class of the same name, which documents it."""

    __slots__ = ("_inner",)

    def __init_subclass__(cls) -> None:
        """Copy the docstrings of the wrapped class and its methods."""
        if Blocking not in cls.__bases__:  # Leave an application's own subclass unchanged.
            return
        (wrapped,) = get_args(vars(cls)["__orig_bases__"][0])
        cls.__doc__ = wrapped.__doc__
        for name, member in vars(cls).items():
            if not name.startswith("_") and hasattr(wrapped, name):
                member.__doc__ = getattr(wrapped, name).__doc__

    def __init__(self, inner: Inner) -> None:
        self._inner = inner

    def __repr__(self) -> str:
        return repr(self._inner)


# Jedi, the completion engine of many editors, finds a wrapped method's parameters only by following `call`. It does so
# only if these types are quoted, and `*arguments` has no annotation.
Wrapped: TypeAlias = "Callable[Concatenate[Inner, P], T]"
Method: TypeAlias = "Callable[Concatenate[Blocking[Inner], P], T]"


def blocking(method: Wrapped[Inner, P, Coroutine[Any, Any, T]]) -> Method[Inner, P, T]:
    """Return the synchronous form of `method`, with the same parameters and docstring."""

    @wraps(method)
    def call(self, /, *arguments, **options):  # type: ignore[no-untyped-def]
        return finish(method(self._inner, *arguments, **options))

    _hide_wrapped(call, method.__module__)
    return call


def iterating(method: Wrapped[Inner, P, AsyncIterator[T]]) -> Method[Inner, P, Iterator[T]]:
    """Like `blocking`, for a method that returns an asynchronous iterator."""

    @wraps(method)
    def call(self, /, *arguments, **options):  # type: ignore[no-untyped-def]
        return _iterate_blocking(method(self._inner, *arguments, **options))

    _hide_wrapped(call, method.__module__)
    return call


@cache
def _evaluate_annotation(module: str, type_parameters: tuple[TypeVar, ...], annotation: str) -> Any:
    """Evaluate an annotation once. `get_type_hints` would do so for each method, which slows the import."""
    return eval(annotation, vars(sys.modules[module]), {one.__name__: one for one in type_parameters}) or NoneType


def _hide_wrapped(call: Any, module: str) -> None:
    """Make `call` look synchronous to tools that follow `__wrapped__`. `Mock(spec=…)` would return coroutines."""
    signature = inspect.signature(call)
    method = call.__wrapped__
    owner = getattr(sys.modules[module], method.__qualname__.partition(".")[0])
    evaluate = partial(_evaluate_annotation, module, owner.__type_params__ + method.__type_params__)
    hints = {name: evaluate(text) for name, text in method.__annotations__.items()}
    if get_origin(hints["return"]) is AsyncIterator:
        hints["return"] = GenericAlias(Iterator, get_args(hints["return"]))
    call.__signature__ = signature.replace(return_annotation=signature.return_annotation.removeprefix("Async"))
    call.__annotations__ = hints
    del call.__wrapped__


def _iterate_blocking(items: AsyncIterator[T]) -> Iterator[T]:
    # Turn off the generator hooks for the first step. Otherwise an event loop on this thread would adopt the generator,
    # and close it when the loop ends.
    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(None, None)
    try:
        step: Any = anext(items)
    finally:
        sys.set_asyncgen_hooks(*hooks)
    while True:
        try:
            item = finish(step)
        except StopAsyncIteration:
            return
        yield item
        step = anext(items)


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    except OutcomeUnknown as error:
        _make_retry_blocking(error)
        raise
    except BatchError as error:
        for outcome in error.outcomes.values():
            if isinstance(outcome, OutcomeUnknown):
                _make_retry_blocking(outcome)
        raise
    except RuntimeError as error:
        # Python wraps a StopIteration from the caller's function in a RuntimeError, so unwrap it.
        if str(error) == "coroutine raised StopIteration":
            raise cast(StopIteration, error.__cause__) from None
        raise
    raise AssertionError("the coroutine has awaited something other than `Calls`")


def _make_retry_blocking(error: OutcomeUnknown) -> None:
    if error.repeat is not None:
        error.repeat = partial(_run_repeat_blocking, error.repeat)


def _run_repeat_blocking(repeat: Callable[[float | None], Any], timeout_ms: float | None) -> Any:
    # `repeat` is already blocking if the error came from a call inside the callback of an update or a transaction.
    result = repeat(timeout_ms)
    return finish(result) if isinstance(result, Coroutine) else result
