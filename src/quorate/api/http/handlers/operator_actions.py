"""Handlers for operators' actions, each of which takes two requests.

The first returns a plan and changes nothing. The second is the same request with the plan's id as `commit`. The id is
derived from the request and the ring, so nothing is stored in between, and any node can commit the plan. The store has
no plans for repair, abort and force, so this module makes them.
"""

from typing import Annotated, Literal

import msgspec
from aiohttp import web
from msgspec import UNSET, structs
from xxhash import xxh3_64_hexdigest

from quorate.api.http.bodies import read_document
from quorate.api.http.call import Call, json_response
from quorate.api.http.handlers.admin import make_call
from quorate.api.http.problems import Problem
from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name
from quorate.base.limits import MEMBER_TEXT_CHARACTERS_MAX, MEMBERS_MAX
from quorate.base.reply_codes import ReplyCode
from quorate.interface.calls.maintenance import StartRepair
from quorate.interface.calls.members import (
    AbortChange,
    CommitChange,
    ForceRemoval,
    PlanChange,
    PreviewForce,
    ShowTransfers,
    force_warning,
)
from quorate.interface.membership import ChangeRequest, Remedy
from quorate.metadata.plans.losses import Loss
from quorate.metadata.workers import nodes_named

STATUS_ACCEPTED = 202

NodeName = Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
Label = Annotated[str, msgspec.Meta(max_length=MEMBER_TEXT_CHARACTERS_MAX)]
PlanId = Annotated[str, msgspec.Meta(pattern="^[0-9A-Za-z]{1,64}$")]
Weight = Annotated[int, msgspec.Meta(ge=1, le=1_000)]


class IntentDocument(msgspec.Struct, frozen=True):
    """The plan of an action. Send its id as `commit` to start it."""

    id: str
    kind: str
    ring_version: int
    warnings: list[str]
    losses: list[Loss] | msgspec.UnsetType = msgspec.UNSET
    """For `force`, the buckets that would lose data."""
    blocked: list[str] | msgspec.UnsetType = msgspec.UNSET
    """For `force`, the reasons why it would be refused."""


class Request(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An operator's action. Without `commit` it only returns a plan, and with `commit` it starts that plan."""

    commit: PlanId | None = None
    """The id of the plan that the same request returned without `commit`."""
    warnings: list[str] | None = None
    """With `commit`, the plan's warnings. A change of members is then refused if it has a further risk by now."""


class JoinRequest(Request, frozen=True, kw_only=True):
    """Join a candidate to the cluster, or all candidates in a region."""

    node: NodeName | msgspec.UnsetType = msgspec.UNSET
    region: Label | msgspec.UnsetType = msgspec.UNSET
    """A region whose candidates all join. Give either this or `node`."""


class MayLoseData(Request, frozen=True, kw_only=True):
    """An action that gives up members' data. If transactions could remain half-applied, it needs one of these
    fields."""

    delete_buckets: tuple[str, ...] = ()
    """Delete all keys of these buckets in the same step."""
    accept_partial_transactions: bool = False
    """Keep all keys, even if some transactions are half-applied."""


class LeaveRequest(MayLoseData, frozen=True, kw_only=True):
    """Remove a member, or all members in a region."""

    stopped: bool = False
    """The member has stopped permanently, and data that only it holds is given up. This is refused if the member
    answers."""
    even_if_running: bool = False
    """With `stopped`, proceed even if the member answers."""
    node: NodeName | msgspec.UnsetType = msgspec.UNSET
    region: Label | msgspec.UnsetType = msgspec.UNSET
    """A region whose members all leave. Give either this or `node`."""


class ReplaceRequest(MayLoseData, frozen=True, kw_only=True):
    """Replace a member with a candidate."""

    stopped: bool = False
    """The member has stopped permanently, and data that only it holds is given up. This is refused if the member
    answers."""
    even_if_running: bool = False
    """With `stopped`, proceed even if the member answers."""
    node: NodeName
    by: NodeName


class WeightRequest(Request, frozen=True, kw_only=True):
    """Change a member's share of the data."""

    node: NodeName
    weight: Weight


class RelocateRequest(Request, frozen=True, kw_only=True):
    """Change a member's host or zone."""

    node: NodeName
    host: Label = ""
    zone: Label = ""


class RepairRequest(Request, frozen=True, kw_only=True):
    """Compare this node's replicas with all others, now."""

    bucket: str | None = None
    """Repair only this bucket."""


class AbortRequest(Request, frozen=True, kw_only=True):
    """Abort the change in progress."""


class ForceRequest(MayLoseData, frozen=True, kw_only=True):
    """Remove permanently lost members without a majority."""

    lost: Annotated[list[NodeName], msgspec.Meta(min_length=1, max_length=MEMBERS_MAX)]
    even_if_running: bool = False
    """Proceed even if the lost members answer."""


async def join_node(call: Call) -> web.StreamResponse:
    request = await read_document(call, JoinRequest)
    return await _plan_or_commit(call, _change_of("join", request), request)


async def remove_node(call: Call) -> web.StreamResponse:
    request = await read_document(call, LeaveRequest)
    return await _plan_or_commit_removal(call, _change_of("leave", request), request)


async def replace_node(call: Call) -> web.StreamResponse:
    request = await read_document(call, ReplaceRequest)
    return await _plan_or_commit_removal(call, ChangeRequest("replace", request.node, by=request.by), request)


async def _plan_or_commit_removal(
    call: Call, change: ChangeRequest, how: LeaveRequest | ReplaceRequest
) -> web.StreamResponse:
    change = structs.replace(change, stopped=how.stopped, even_if_running=how.even_if_running, remedy=_remedy_of(how))
    return await _plan_or_commit(call, change, how)


async def weight(call: Call) -> web.StreamResponse:
    """Plan or commit a change of a member's weight."""
    request = await read_document(call, WeightRequest)
    return await _plan_or_commit(call, ChangeRequest("weight", request.node, weight=request.weight), request)


async def relocate_node(call: Call) -> web.StreamResponse:
    request = await read_document(call, RelocateRequest)
    change = ChangeRequest("relocate", request.node, host=request.host, zone=request.zone)
    return await _plan_or_commit(call, change, request)


async def start_repair(call: Call) -> web.StreamResponse:
    request = await read_document(call, RepairRequest)
    bucket = b"" if request.bucket is None else request.bucket.encode()
    if request.bucket is not None:
        check_bucket_name(bucket)
    what = f"of bucket {request.bucket}" if request.bucket is not None else "of all buckets"
    warning = f"this node will check every record {what}. Send the same request to each other node"
    intent = _make_plan(call, "repair", [bucket.hex()], [warning])
    if request.commit is None:
        return json_response(intent)
    _check_plan_id(request.commit, intent)
    return json_response(await make_call(call, StartRepair(bucket)), STATUS_ACCEPTED)


async def abort_change(call: Call) -> web.StreamResponse:
    request = await read_document(call, AbortRequest)
    transfers = await make_call(call, ShowTransfers())
    if transfers.plan is None:
        raise Problem("refused", "no membership change is in progress")
    intent = _make_plan(call, "abort", [transfers.plan], transfers.abort_warnings(), versioned=False)
    if request.commit is None:
        return json_response(intent)
    _check_plan_id(request.commit, intent)
    return json_response(await make_call(call, AbortChange()), STATUS_ACCEPTED)


async def force_removal(call: Call) -> web.StreamResponse:
    request = await read_document(call, ForceRequest)
    lost = sorted(set(request.lost))
    members = call.store.ring().members
    found = {name: nodes_named(members, name) for name in lost}
    unknown = [name for name in lost if not found[name]]
    if unknown:
        raise Problem("refused", f"no member is named '{unknown[0]}'. GET /v1/cluster/members lists them")
    gone = [member.number for those in found.values() for member in those]
    staying = [member.name for member in members if member.number not in gone]
    warnings = [
        force_warning(lost),
        f"{', '.join(staying) or 'nobody'}: the remaining members. Never do this while a lost member may still be "
        "running",
    ]
    even_if_running = request.even_if_running
    remedy = _remedy_of(request)
    intent = _make_plan(
        call, "force", [*lost, str(even_if_running), *([] if remedy == Remedy() else [repr(remedy)])], warnings
    )
    if request.commit is None:
        cost = await make_call(call, PreviewForce(lost, remedy))
        warnings += cost.warnings
        return json_response(
            structs.replace(intent, warnings=warnings, losses=cost.losses, blocked=cost.blocked or UNSET)
        )
    _check_plan_id(request.commit, intent)
    return json_response(await make_call(call, ForceRemoval(lost, even_if_running, remedy)), STATUS_ACCEPTED)


def _remedy_of(request: MayLoseData) -> Remedy:
    return Remedy(request.delete_buckets, request.accept_partial_transactions)


def _change_of(kind: Literal["join", "leave"], request: JoinRequest | LeaveRequest) -> ChangeRequest:
    """Raises `CallerError` unless the request names either a node or a region."""
    if isinstance(request.node, str) and request.region is UNSET:
        return ChangeRequest(kind, request.node)
    if isinstance(request.region, str) and request.node is UNSET:
        return ChangeRequest(kind, region=request.region)
    raise CallerError(
        "the field `node` is missing. Add the node's name"
        if request.region is UNSET
        else "name a node or a region, not both"
    )


async def _plan_or_commit(call: Call, change: ChangeRequest, request: Request) -> web.StreamResponse:
    if request.commit is None:
        return json_response(await make_call(call, PlanChange(change)))
    return json_response(await make_call(call, CommitChange(request.commit, change, request.warnings)), STATUS_ACCEPTED)


def _make_plan(call: Call, kind: str, parts: list[str], warnings: list[str], versioned: bool = True) -> IntentDocument:
    """Make the plan of an action. Its id is a hash of `kind`, `parts` and, if `versioned`, the ring's version."""
    version = call.store.ring().version
    text = "\n".join([kind, str(version if versioned else ""), *parts])
    return IntentDocument(xxh3_64_hexdigest(text.encode()), kind, version, warnings)


def _check_plan_id(plan_id: str, intent: IntentDocument) -> None:
    if plan_id != intent.id:
        text = f"plan {plan_id} is outdated, or belongs to another request. Make a new plan"
        raise Problem("refused", text, code=ReplyCode.PREVIEW_OUTDATED)
