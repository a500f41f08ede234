"""The calls that list and change the members, and raise the feature level.

A commit takes the plan's id and the same change, and computes the plan again. So no state is kept between the two, and
they can go to different nodes.
"""

from typing import Annotated, Final

from quorate.base.errors import CallerError
from quorate.base.limits import AUTO_REPLACE_DELAY_MAX_S, KIB, MEMBERS_MAX, MIB
from quorate.interface.calls.arguments import Argument, integer, json_of, parse_text
from quorate.interface.calls.call import AdminCall, HttpRoute
from quorate.interface.calls.need import Need
from quorate.interface.membership import NAME_BYTES_MAX, NO_REMEDY, ChangeRequest, Remedy, check_node_name
from quorate.interface.reports.documents import (
    AutoReplaceDocument,
    ForceCost,
    MembersDocument,
    PlanDocument,
    TransfersDocument,
)
from quorate.interface.reports.reply import Admin

REMEDY_BYTES_MAX: Final = 64 * KIB
CHANGE_BYTES_MAX: Final = 4 * NAME_BYTES_MAX + REMEDY_BYTES_MAX
PLAN_ID_BYTES_MAX: Final = 64


def _parse_plan_id(word: bytes) -> str:
    if not word.isalnum() or len(word) > PLAN_ID_BYTES_MAX:
        raise CallerError("invalid plan id. Pass the id that KV.PLAN returned")
    return word.decode()


def _check_lost(names: list[str]) -> None:
    if not names:
        raise CallerError("KV.FORCE needs the names of the lost members")
    for name in names:
        check_node_name(name, "a lost member")


def _parse_spare(word: bytes) -> str:
    check_node_name(parse_text(word), "a spare")
    return parse_text(word)


_CHANGE = json_of(
    ChangeRequest, 'a change, such as {"kind": "join", "node": "n4"},', CHANGE_BYTES_MAX, ChangeRequest.check
)
_LOST = json_of(list[str], 'the lost members, such as ["n1", "n2"],', MEMBERS_MAX * NAME_BYTES_MAX, _check_lost)
_REMEDY = json_of(Remedy, 'a remedy, such as {"delete_buckets": ["b"]},', REMEDY_BYTES_MAX)

_WARNINGS = json_of(list[str], "a plan's warnings", MIB)


class ListMembers(AdminCall[MembersDocument]):
    """List the members, and the nodes that are waiting to join."""

    syntax = "KV.MEMBERS"
    route = HttpRoute("GET", "/v1/cluster/members", "getMembers")
    need = Need.ADMIN


class ShowTransfers(AdminCall[TransfersDocument]):
    """Show the progress of a change of members or buckets."""

    syntax = "KV.TRANSFERS"
    route = HttpRoute("GET", "/v1/cluster/transfers", "getTransfers")
    need = Need.ADMIN


class PlanChange(AdminCall[PlanDocument]):
    """Preview a change of membership."""

    syntax = "KV.PLAN change"
    is_repeatable = True
    change: Annotated[ChangeRequest, _CHANGE]


class CommitChange(AdminCall[TransfersDocument]):
    """Begin a change of membership that was planned, unless the ring has changed since.

    With the `warnings` that the plan has shown, it is also refused if it is blocked, or has a further risk by now.
    """

    syntax = "KV.COMMIT plan_id change [WARNINGS warnings]"
    plan_id: Annotated[str, Argument(_parse_plan_id)]
    change: Annotated[ChangeRequest, _CHANGE]
    warnings: Annotated[list[str] | None, _WARNINGS] = None


class AbortChange(AdminCall[TransfersDocument]):
    """Abort the change in progress, if that is still possible."""

    syntax = "KV.ABORT"


class ForceRemoval(AdminCall[TransfersDocument]):
    """Remove members that are permanently lost, without a vote.

    It is refused if one of them answers, unless `running`, and if transactions could remain half-applied.
    """

    syntax = "KV.FORCE lost [RUNNING] [REMEDY remedy]"
    lost: Annotated[list[str], _LOST]
    running: bool = False
    remedy: Annotated[Remedy, _REMEDY] = NO_REMEDY


def force_warning(lost: list[str]) -> str:
    return f"{', '.join(lost)}: removed without a vote. Writes that only they hold are lost"


class PreviewForce(AdminCall[ForceCost]):
    """Show what the removal would lose, and why it would be refused."""

    syntax = "KV.FORCE lost PREVIEW [REMEDY remedy]"
    is_repeatable = True
    lost: Annotated[list[str], _LOST]
    remedy: Annotated[Remedy, _REMEDY] = NO_REMEDY


class ShowAutoReplace(AdminCall[AutoReplaceDocument]):
    """Show the automatic replacement of dead hosts."""

    syntax = "KV.AUTOREPLACE SHOW"
    need = Need.ADMIN


class SetAutoReplace(AdminCall[AutoReplaceDocument]):
    """Set its delay, or 0 for off. Earlier replacements then no longer count towards the limits."""

    syntax = "KV.AUTOREPLACE SET seconds"
    seconds: Annotated[int, integer("the delay", 0, AUTO_REPLACE_DELAY_MAX_S)]


class ForgetSpare(AdminCall[AutoReplaceDocument]):
    """Stop expecting a spare that no longer runs."""

    syntax = "KV.AUTOREPLACE FORGET spare"
    spare: Annotated[str, Argument(_parse_spare)]


class Levels(Admin, frozen=True):
    feature_level: int
    supported: dict[str, int | None]
    """The highest level that each member supports, or null if it did not answer."""


class ShowLevel(AdminCall[Levels]):
    """Show the cluster's feature level."""

    syntax = "KV.LEVEL SHOW"
    need = Need.ADMIN


class RaiseLevel(AdminCall[Levels]):
    """Raise it to the highest that all members support."""

    syntax = "KV.LEVEL RAISE"
