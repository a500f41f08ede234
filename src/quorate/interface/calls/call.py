"""`AdminCall`, the one declaration of an operator's call.

A subclass's fields are the request, and its type argument is the reply. The `KV.*` command (`api.resp.commands.native.
admin`), the HTTP route with its part of `/openapi.json` (`api.http.handlers.admin`) and the command line's `Link.call`
all follow from it.

Two releases meet in a rolling upgrade. So a new field of a reply needs a default. A new field of a request needs one
too, and is then sent only if it is set: set it only at the feature level that introduces it.
"""

from collections.abc import Callable
from functools import cache
from typing import Any, ClassVar, NamedTuple, Self, cast, get_args, get_type_hints

import msgspec

from quorate.base.errors import PeerError
from quorate.base.failure import Failure
from quorate.interface.calls.arguments import Argument
from quorate.interface.calls.need import Need
from quorate.interface.calls.syntax import Syntax, Words
from quorate.interface.reports.reply import read_reply

type Reply[R] = Callable[[R | Failure], None]


class HttpRoute(NamedTuple):
    """The call's fields are the parameters in `path`, and the others are in the query."""

    method: str
    path: str
    operation_id: str


class Handler(NamedTuple):
    kind: type[AdminCall[Any]]
    run: Callable[[Any, Reply[Any]], None]


class AdminCall[R](msgspec.Struct):
    """The first line of a subclass's docstring is its summary in COMMAND DOCS and in OpenAPI."""

    syntax: ClassVar[str] = ""
    """The form of its command (`syntax`), if it has one."""
    route: ClassVar[HttpRoute | None] = None
    need: ClassVar[Need] = Need.ACTION
    """`READ` refers to the field `bucket`."""
    is_repeatable: ClassVar[bool] = False
    """True for an `ACTION` that the command line may send again if its reply is lost. Other calls always are."""
    may_be_relayed: ClassVar[bool] = False
    """True if `KV.RELAY` passes it to another member."""
    keeps_place: ClassVar[bool] = False
    """True if it affects later commands, so that an ordered pipeline must wait for any form of its command."""
    replies_with_json: ClassVar[bool] = True
    """False if the command replies with arrays, because keys are bytes."""
    unserved: ClassVar[str] = "this node does not support this call"
    """The error from a node that has no handler for it."""

    @classmethod
    def handled_by(cls, run: Callable[[Self, Reply[R]], None]) -> Handler:
        """Pair the call with its handler, for `AdminCommands.serve`. This lets mypy check the handler's reply."""
        return Handler(cls, run)

    @classmethod
    def summary(cls) -> str:
        return (cls.__doc__ or "").partition("\n")[0]

    @classmethod
    def reply_type(cls) -> Any:
        generic = cast(Any, cls).__orig_bases__[0]
        return get_args(generic)[0]

    @classmethod
    def from_words(cls, fields: Words) -> Self:
        """Parse the result of `Syntax.split`. Raises `CallerError`."""
        syntax, arguments = syntax_of(cls), arguments_of(cls)
        values: dict[str, Any] = {}
        for part in syntax.parts:
            if (words := fields.get(part.field)) is not None:
                values[part.field] = part.size == 0 or arguments[part.field].parse(words[0] if part.size else words)
        return cls(**values)

    @property
    def is_sent_once(self) -> bool:
        """True if a lost reply leaves the call's outcome unknown."""
        return self.need is Need.ACTION and not self.is_repeatable

    def words(self) -> list[bytes]:
        """The command that makes this call."""
        kind = type(self)
        defaults = dict(zip(reversed(kind.__struct_fields__), reversed(kind.__struct_defaults__), strict=False))
        fields: Words = {}
        for part in syntax_of(kind).parts:
            if part.field and not (part.is_optional and getattr(self, part.field) == defaults[part.field]):
                given: Any = arguments_of(kind)[part.field].format(getattr(self, part.field)) if part.size != 0 else []
                fields[part.field] = [given] if part.size else given
        return syntax_of(kind).join(fields)

    def read_reply(self, reply: Any) -> R:
        """Decode a node's reply to `words`. Raises `PeerError`."""
        try:
            is_json = self.replies_with_json and reply is not None
            return cast(R, read_reply(self.reply_type(), msgspec.json.decode(reply) if is_json else reply))
        except (ValueError, TypeError) as error:
            name = self.syntax.partition(" ")[0]
            raise PeerError(f"cannot read the reply to {name}: {error}. Use the node's version of Quorate") from None


@cache
def syntax_of(kind: type[AdminCall[Any]]) -> Syntax:
    return Syntax(kind.syntax)


@cache
def arguments_of(kind: type[AdminCall[Any]]) -> dict[str, Argument]:
    """The `Argument` of each field that is not a flag."""
    hints = get_type_hints(kind, include_extras=True)
    return {name: hints[name].__metadata__[0] for name in kind.__struct_fields__ if hints[name] is not bool}
