"""Derives the operators' commands, such as KV.STATUS and KV.BUCKET, from the declarations in `interface.calls`.

The calls whose syntax begins with the same word are the *forms* of one command. A reply is JSON in a bulk string, so
that a new field breaks no client.
"""

from typing import Any, Final

from quorate.api.admin.caller import Caller
from quorate.api.admin.dispatch import CALLS, perform
from quorate.api.resp import replies
from quorate.api.resp.call import ClientCall
from quorate.api.resp.command import ADMIN, READ, Command, direct_command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.traits import Traits
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.data.run_command import run_command
from quorate.interface.calls.access import SetUser
from quorate.interface.calls.call import AdminCall, arguments_of, syntax_of
from quorate.interface.calls.need import Need
from quorate.interface.calls.reports import LocateKey
from quorate.interface.calls.restores import MergeRecords
from quorate.interface.calls.syntax import Words
from quorate.interface.reports.reply import document_of

Form = type[AdminCall[Any]]
_FORMS: Final[dict[bytes, list[Form]]] = {}
for _kind in CALLS:
    if _kind.syntax:
        _FORMS.setdefault(syntax_of(_kind).parts[0].keyword, []).append(_kind)


def _find_form(arguments: list[bytes]) -> tuple[Form, Words]:
    """Raises `CallerError` with the command's usage."""
    name = arguments[0].upper()
    for form in _FORMS.get(name, ()):
        if (words := syntax_of(form).split(arguments)) is not None:
            return form, words
    usage = " | ".join(form.syntax.partition(" ")[2] or "no argument" for form in _FORMS.get(name, ()))
    raise CallerError(f"{name.decode()} takes {usage}" if usage else "this is not an operator's command")


def parse_call(arguments: list[bytes]) -> AdminCall[Any]:
    form, words = _find_form(arguments)
    return form.from_words(words)


def encode_result(call: AdminCall[Any], result: object, resp3: bool) -> bytes:
    if isinstance(result, Failure):
        return replies.failure(result)
    is_json = call.replies_with_json and result is not None
    return replies.json(document_of(result)) if is_json else replies.encode(result, resp3)


def _run(connection: RespConnection, arguments: list[bytes]) -> None:
    call = parse_call(arguments)
    if isinstance(call, LocateKey):
        call.bucket, call.key = connection.state.key(call.key)
    session = ClientCall(connection)
    operation = perform(call, Caller(connection.store, session, connection.state.address, connection.server.logins))
    run_command(session, operation, lambda result: session.pending.fill(encode_result(call, result, session.resp3)))


def _need_of(arguments: list[bytes]) -> Need | bytes:
    """A malformed command needs the highest right of any form, so that the audit log has the attempt."""
    try:
        form, words = _find_form(arguments)
    except CallerError:
        return max((form.need for form in _FORMS[arguments[0].upper()]), key=lambda need: need.value)
    return words["bucket"][0] if form.need is Need.READ else form.need


def _count_before_password(connection: RespConnection, arguments: list[bytes]) -> int:
    """In KV.USER, the password follows the JSON argument, or may be sent in its place."""
    return 4 if b"".join(arguments[3:4]).startswith(b"{") else 3


def _count_before_records(connection: RespConnection, arguments: list[bytes]) -> int:
    """The records of KV.RESTORE MERGE hold values, and a malformed command may too."""
    try:
        return 3 if _find_form(arguments)[0] is MergeRecords else len(arguments)
    except CallerError:
        return 2


def _count_words(form: Form) -> tuple[int, int]:
    """The fewest and the most words in a command of this form."""
    least = most = 0
    for part in syntax_of(form).parts:
        size = bool(part.keyword) + (part.size != 0)
        least += 0 if part.is_optional else size
        most += arguments_of(form)[part.field].words_max if part.size is None else size
    return least, most


def _declare(name: str, forms: list[Form]) -> Command:
    least, most = zip(*map(_count_words, forms), strict=True)
    summary = " ".join(form.summary() for form in forms).removesuffix(".")
    if forms == [LocateKey]:
        return direct_command(name, _run, 2, 2, summary, READ, "kv")
    needs = list(dict.fromkeys(form.need for form in forms))
    traits = Traits(need=needs[0] if len(needs) == 1 and needs != [Need.READ] else _need_of)
    if any(form.keeps_place for form in forms):
        traits["keeps_place"] = True
    if SetUser in forms:
        traits["audited_count"] = _count_before_password
    if MergeRecords in forms:
        traits["audited_count"] = _count_before_records
    return Command(name, _run, min(least), max(most), summary, ADMIN, group="kv", **traits)


COMMANDS = [_declare(name.decode().lower(), forms) for name, forms in _FORMS.items()]
