"""The changes of membership that an operator can request.

A node is given by its name or id. To select all worker processes of a host, give the common prefix of their names.
"""

from typing import Final, Literal

import msgspec

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name

NAME_BYTES_MAX: Final = 256
"""Maximum length of a member's name or id."""
FIXED_REGION_MESSAGE: Final = "a node cannot change its region. Join a new node there, and remove this one"


class Remedy(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What to do if removing lost members could leave transactions half-applied. The default refuses the removal."""

    delete_buckets: tuple[str, ...] = ()
    """Delete all keys of these buckets together with the removal of the members."""
    accept_partial_transactions: bool = False
    """True to keep the keys, even if they hold only part of a transaction."""

    def bucket_names(self) -> list[bytes]:
        """The names in `delete_buckets` as bytes, without duplicates. Raises `CallerError` if one is invalid."""
        names = [name.encode(errors="backslashreplace") for name in dict.fromkeys(self.delete_buckets)]
        for name in names:
            check_bucket_name(name)
        return names


NO_REMEDY: Final = Remedy()


def check_remedy(remedy: Remedy, stopped: bool) -> None:
    """Raise `CallerError` if there is a remedy, although no member is declared lost."""
    if remedy != NO_REMEDY and not stopped:
        raise CallerError("deleting buckets or accepting partial transactions is only for a member declared stopped")


class Region(msgspec.Struct, frozen=True):
    """Selects all nodes of a region."""

    name: str


class Join(msgspec.Struct, frozen=True):
    target: str | Region


class Removal(msgspec.Struct, frozen=True, kw_only=True):
    """The options that `Leave` and `Replace` share."""

    stopped: bool = False
    """Declare the member lost, and give up any data that only it holds. This is refused if the member still answers."""
    even_if_running: bool = False
    """With `stopped`, continue even if the member answers."""
    remedy: Remedy = NO_REMEDY


class Leave(Removal, frozen=True):
    target: str | Region


class Replace(Removal, frozen=True):
    target: str
    by: str
    """The waiting node that takes the member's place."""


class SetWeight(msgspec.Struct, frozen=True):
    target: str
    weight: int


class Relocate(msgspec.Struct, frozen=True):
    """Gives a member a new host or zone. An empty one stays as it is."""

    target: str
    host: str = ""
    zone: str = ""


class RenameRegion(msgspec.Struct, frozen=True):
    old_name: str
    new_name: str


class SwitchRegion(msgspec.Struct, frozen=True):
    """Makes `target` the deciding region."""

    target: Region


class AlignWorkers(msgspec.Struct, frozen=True):
    """Aligns the workers of all hosts (`metadata.placement.alignment`)."""


MembershipChange = AlignWorkers | Join | Leave | Replace | SetWeight | Relocate | RenameRegion | SwitchRegion


class ChangeRequest(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A change as clients send it: one JSON object with the fields of all kinds."""

    kind: Literal["join", "leave", "replace", "weight", "relocate", "align", "rename", "switch"]
    node: str = ""
    region: str | None = None
    by: str = ""
    weight: int = 0
    host: str = ""
    zone: str = ""
    stopped: bool = False
    even_if_running: bool = False
    remedy: Remedy = NO_REMEDY

    def check(self) -> None:
        """Raise `CallerError` if a name is invalid, or the fields contradict each other."""
        check_remedy(self.remedy, self.stopped and self.kind in ("leave", "replace"))
        if self.region is None and self.kind == "switch":
            raise CallerError("a switch needs 'region'")
        if self.kind == "align":
            if self.node or self.region is not None:
                raise CallerError("'align' applies to all members, so it takes no node or region")
        elif self.region is None and self.kind != "rename":
            check_node_name(self.node, "'node'")
        elif self.kind not in ("join", "leave", "rename", "switch"):
            raise CallerError(FIXED_REGION_MESSAGE)
        elif self.node:
            raise CallerError("name a node or a region, not both")
        if self.by or self.kind == "replace":
            check_node_name(self.by, "'by'")

    def change(self) -> MembershipChange:
        target = self.node if self.region is None else Region(self.region)
        match self.kind:
            case "join":
                return Join(target)
            case "leave":
                return Leave(target, stopped=self.stopped, even_if_running=self.even_if_running, remedy=self.remedy)
            case "replace":
                return Replace(
                    self.node, self.by, stopped=self.stopped, even_if_running=self.even_if_running, remedy=self.remedy
                )
            case "weight":
                return SetWeight(self.node, self.weight)
            case "relocate":
                return Relocate(self.node, self.host, self.zone)
            case "align":
                return AlignWorkers()
            case "rename":
                return RenameRegion(self.region or "", self.by)
            case "switch":
                return SwitchRegion(Region(self.region or ""))


def check_node_name(name: str, what: str) -> None:
    if not 1 <= len(name.encode(errors="surrogatepass")) <= NAME_BYTES_MAX:
        raise CallerError(f"{what} must be a node's name or id, of 1 to {NAME_BYTES_MAX} bytes")
