"""Bucket properties: consistency as something a bucket declares, not a puzzle for every call.

Properties are cluster metadata: decided together with the ring, and versioned with it (`node.membership.metadata`). A
request of a client carries none, so no two clients can disagree about a bucket; requests between replicas carry the two
bits that a replica needs (`durability`, `conflicts`).

Stored is only what an operator has set. The rest follows: a bucket follows the cluster's defaults, and these follow the
number of hosts, so that a cluster that grows from one node gets its copies without being asked.

Invariant: `copies`, the n that nobody has set, only ever rises automatically. With a host less, the copies that are
there are worth more than before, and dropping them is for the operator to say.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, get_args

import msgspec
from msgspec import UNSET, UnsetType

from quorate.base.errors import CallerError
from quorate.base.limits import MEMBER_TEXT_CHARACTERS_MAX, REGIONS_MAX, REPLICAS_MAX
from quorate.base.plain_text import operands

Conflicts = Literal["siblings", "lww", "none"]
Durability = Literal["os", "fsync"]

COPIES_MAX = 3
"""What `n` grows to with the number of hosts."""
EACH = "each"
"""As w: a majority of the replicas in each region."""
FOLLOW = "default"
"""The word by which a property follows the defaults again."""
ALL_REGIONS = "all"
"""What is said of `regions` where nothing is set."""
DEFAULTS = b""
"""Stands for the cluster's defaults where a bucket is named: no bucket has an empty name."""
TTL_S_MAX = 100 * 365 * 86_400
_TTL_RULE = f"ttl must be a whole number of seconds from 0 (never expire) to {TTL_S_MAX}"
_CHOICES: dict[str, tuple[str, ...]] = {"conflicts": get_args(Conflicts), "durability": get_args(Durability)}
"""Properties that are one of a few words. The others are whole numbers, or yes or no."""
_YES_OR_NO = {"true": True, "false": False}


class BucketProperties(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What holds for all keys of a bucket."""

    n: int = 3
    """Replicas of each key."""
    r: int = 2
    """Replicas that must answer a read."""
    w: int = 2
    """Replicas that must acknowledge a write."""
    conflicts: Conflicts = "siblings"
    """`siblings` keeps concurrent values; `lww` keeps the one with the latest HLC time; with `none` there are none: a
    majority of the replicas decides each write, and without a majority there is neither a write nor a read."""
    ttl: int = 0
    """Seconds until a value expires, unless the put says otherwise; 0: never."""
    durability: Durability = "os"
    """`os`: survives a killed process before the ack; `fsync`: on disk before the ack."""
    strict: bool = False
    """Only the N replicas count: no fallback replaces one that cannot be reached."""
    every_region: bool | UnsetType = UNSET
    """With several regions: a write is acknowledged when each of them has it (`w=each`)."""
    regions: str | UnsetType = UNSET
    """With several regions: the names of those that keep the bucket, separated by commas. Unset: all."""
    read_only: bool | UnsetType = UNSET
    """Clients cannot write. Only a load, a rollback or `restore --replace` changes the keys."""

    @property
    def region_names(self) -> list[str]:
        """Those in `regions`."""
        return self.regions.split(",") if self.regions else []

    def validate(self) -> None:
        """Raise `CallerError` unless the properties make sense together."""
        if not 1 <= self.n <= REPLICAS_MAX:
            raise CallerError(f"n must be from 1 to {REPLICAS_MAX}; got {self.n}")
        for name, value in (("r", self.r), ("w", self.w)):
            if value < 1:
                raise CallerError(f"{name} must be at least 1; got {value}")
            if value > self.n:
                raise CallerError(f"{name}={value} is above n={self.n}: no request could ever succeed")
        if not 0 <= self.ttl <= TTL_S_MAX:
            raise CallerError(f"{_TTL_RULE}; got '{self.ttl}'")
        if self.serialised:
            self._refuse_own_quorum()

    def _refuse_own_quorum(self) -> None:
        """Raise `CallerError` if a bucket without conflicts is to have its own r, w or strict."""
        needed = {"r": majority(self.n), "w": majority(self.n), "strict": True}
        wrong = [name for name, value in needed.items() if getattr(self, name) != value]
        if self.every_region and "w" not in wrong:
            wrong.append("w")
        if wrong:
            raise CallerError(
                f"with conflicts=none, a majority of the replicas decides, so {' and '.join(wrong)} cannot be set. If "
                f"the bucket has such a setting from before, add {' '.join([f'{name}={FOLLOW}' for name in wrong])} "
                "(in JSON: null)"
            )

    @property
    def serialised(self) -> bool:
        """Is this a bucket without conflicts, whose keys are registers (`node.consensus.registers`)?"""
        return self.conflicts == "none"

    @property
    def asks_majorities(self) -> bool:
        """Does each read ask a majority of the replicas, and does a majority have each write?"""
        return min(self.r, self.w) >= majority(self.n)

    @property
    def r_before_write(self) -> int:
        """Replicas that must answer a read on which a write is built: where 2w > n, one of them holds whatever W
        replicas acknowledged before, also if the bucket's own reads ask fewer."""
        return max(self.r, self.n - self.w + 1) if 2 * self.w > self.n else self.r

    def becoming(self, after: BucketProperties) -> dict[str, Any]:
        """These as a document; with what they become when the plan under way has ended, if that is something else."""
        document: dict[str, Any] = msgspec.to_builtins(self)
        if after != self:
            document["becomes"] = {"n": after.n, "r": after.r, "w": after.w}
            if after.conflicts != self.conflicts:
                document["becomes"]["conflicts"] = after.conflicts
            if after.regions != self.regions:
                document["becomes"]["regions"] = after.regions or ALL_REGIONS
        return document


class BucketSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """What an operator has set, for a bucket or for all; None: nothing, so it follows the defaults."""

    n: int | None = None
    r: int | None = None
    w: int | Literal["each"] | None = None
    conflicts: Conflicts | None = None
    ttl: int | None = None
    durability: Durability | None = None
    strict: bool | None = None
    regions: str | None = None
    read_only: bool | None = None

    def changed(self, changes: Mapping[str, str]) -> BucketSettings:
        """These settings with `changes` (name → text, as a person typed them); raises `CallerError`."""
        for name in changes:
            if name not in self.__struct_fields__:
                known = ", ".join(self.__struct_fields__)
                raise CallerError(f"unknown bucket property '{name}'; there are: {known}")
        values: dict[str, Any] = {name: _parsed(name, text) for name, text in changes.items()}
        return msgspec.structs.replace(self, **values)

    def over(self, below: BucketProperties) -> BucketProperties:
        """What holds where these settings stand above `below`. A new n brings its own r and w: a majority each."""
        n, r, w, strict = below.n, below.r, below.w, below.strict
        conflicts = below.conflicts if self.conflicts is None else self.conflicts
        if self.n is not None:
            n, r, w = self.n, majority(self.n), majority(self.n)
        if "none" in (conflicts, below.conflicts):
            r, w, strict = majority(n), majority(n), conflicts == "none"
        if isinstance(self.w, int):
            w = self.w
        elif self.w == EACH:
            w = majority(n)
        inherited = UNSET if conflicts == "none" else below.every_region
        return BucketProperties(
            n,
            r if self.r is None else self.r,
            w,
            conflicts,
            below.ttl if self.ttl is None else self.ttl,
            below.durability if self.durability is None else self.durability,
            strict if self.strict is None else self.strict,
            inherited if self.w is None else self.w == EACH or UNSET,
            below.regions if self.regions is None else self.regions,
            self.read_only or UNSET,
        )

    def with_quorum_of(self, other: BucketSettings) -> BucketSettings:
        """These settings with the n, r, w and regions of `other`."""
        return msgspec.structs.replace(self, n=other.n, r=other.r, w=other.w, regions=other.regions)


NOTHING_SET = BucketSettings()


class BucketTable(msgspec.Struct, frozen=True):
    """All that was set, and what follows from it."""

    copies: int = COPIES_MAX
    """The n where nobody has set one (see `copies_for`)."""
    defaults: BucketSettings = NOTHING_SET
    """For all buckets, as far as they say nothing else."""
    buckets: dict[bytes, BucketSettings] = {}
    """Bucket → what was set for it."""
    converts: bytes | UnsetType = UNSET
    """Only in the table from before a plan: the bucket, or `DEFAULTS`, whose `conflicts` the plan
    changes (`node.buckets.conversion_rules`)."""

    def settings(self, bucket: bytes) -> BucketSettings:
        return self.defaults if bucket == DEFAULTS else self.buckets.get(bucket, NOTHING_SET)

    def properties(self, bucket: bytes) -> BucketProperties:
        """What holds for `bucket`, or (`DEFAULTS`) for all that say nothing else."""
        defaults = self._defaults()
        settings = self.buckets.get(bucket)
        return defaults if settings is None else settings.over(defaults)

    def all_properties(self) -> dict[bytes, BucketProperties]:
        """The same for `DEFAULTS`, which come first, and for every bucket for which anything was set."""
        defaults = self._defaults()
        return {DEFAULTS: defaults, **{name: settings.over(defaults) for name, settings in self.buckets.items()}}

    def _defaults(self) -> BucketProperties:
        quorum = majority(self.copies)
        return self.defaults.over(BucketProperties(n=self.copies, r=quorum, w=quorum))

    def changed(self, bucket: bytes, changes: Mapping[str, str]) -> BucketTable:
        """The table after `changes` to a bucket, or to the `DEFAULTS`. Raises `CallerError`."""
        if bucket == DEFAULTS and "read_only" in changes:
            raise CallerError("read_only cannot be a default: set it for each bucket")
        if bucket == DEFAULTS:
            table = msgspec.structs.replace(self, defaults=self.defaults.changed(changes))
        else:
            settings = {**self.buckets, bucket: self.buckets.get(bucket, NOTHING_SET).changed(changes)}
            if settings[bucket] == NOTHING_SET:
                del settings[bucket]
            table = msgspec.structs.replace(self, buckets=settings)
        table.properties(bucket).validate()
        for name, properties in table.all_properties().items() if bucket == DEFAULTS else ():
            try:
                properties.validate()
            except CallerError as error:
                raise CallerError(f"bucket '{name.decode(errors='replace')}' does not allow that: {error}") from None
        return table

    def with_quorums_of(self, other: BucketTable, several_regions: bool = False) -> BucketTable:
        """This table with all that `other` says of n, r, w and regions.

        The bucket that `other` converts keeps its `conflicts` too. So does one that gets `conflicts=none` while a
        majority of the replicas may lack a write, or while several regions keep it.
        """

        def settings(name: bytes, mine: BucketSettings, theirs: BucketSettings) -> BucketSettings:
            found = mine.with_quorum_of(theirs)
            before = other.properties(name)
            waits = name == other.converts or (
                self.properties(name).serialised
                and (not before.asks_majorities or (several_regions and not before.serialised))
            )
            return msgspec.structs.replace(found, conflicts=theirs.conflicts, strict=theirs.strict) if waits else found

        buckets = {
            name: settings(name, self.buckets.get(name, NOTHING_SET), other.buckets.get(name, NOTHING_SET))
            for name in {**self.buckets, **other.buckets}
        }
        return BucketTable(
            other.copies,
            settings(DEFAULTS, self.defaults, other.defaults),
            {name: found for name, found in buckets.items() if found != NOTHING_SET},
        )


def needs_serialised(
    bucket: bytes,
    what: str = "conditions need",
    why: str = "two clients could both meet the same condition",
) -> str:
    """The error for a feature that an always-writable bucket refuses, with the remedy."""
    name = bucket.decode(errors="backslashreplace")
    return (
        f"{what} a conflicts=none bucket, and '{name}' is always writable: {why}. Such a bucket fails requests "
        "unless a majority of the replicas is reachable. For all buckets of a new cluster, give --conflicts none to "
        f"quorate up or quorate start. For this bucket: quorate bucket set {operands(bucket)} conflicts=none"
    )


def is_read_only(bucket: bytes) -> str:
    """The error for a write to a read-only bucket, with the remedy."""
    name = bucket.decode(errors="backslashreplace")
    return f"bucket '{name}' is read-only. To change it: quorate bucket set {operands(bucket)} read_only=false"


def majority(n: int) -> int:
    """The r and w of `n` replicas with which every read meets every write."""
    return n // 2 + 1


def copies_for(hosts: int) -> int:
    """How many replicas a cluster of so many hosts keeps, if nobody says otherwise: 1, 2, then 3."""
    return min(COPIES_MAX, hosts)


def default_properties(hosts: int) -> BucketProperties:
    """The defaults of a new cluster of so many hosts."""
    return BucketTable(copies_for(hosts)).properties(DEFAULTS)


def table_with(defaults: BucketProperties) -> BucketTable:
    """A table in which all these defaults were set."""
    settings = {name: value for name, value in msgspec.structs.asdict(defaults).items() if value is not UNSET}
    if settings.pop("every_region", False):
        settings["w"] = EACH
    return BucketTable(defaults=BucketSettings(**settings))


def _region_list(text: str) -> str:
    """The names in `text`, each once. Raises `CallerError`."""
    names = list(dict.fromkeys(part.strip() for part in text.split(",")))
    if not all(names) or len(names) > REGIONS_MAX or len(text) > REGIONS_MAX * MEMBER_TEXT_CHARACTERS_MAX:
        raise CallerError(f"regions must be names, separated by commas, such as eu,us; got '{text[:32]}'")
    return ",".join(names)


def _parsed(name: str, text: str) -> Any:
    """The value of property `name`, None if it is to follow the defaults; raises `CallerError` if it cannot have it."""
    if text == FOLLOW:
        return None
    if name == "w" and text == EACH:
        return EACH
    if name == "regions":
        return _region_list(text)
    allowed = _CHOICES.get(name)
    if allowed is not None:
        if text not in allowed:
            raise CallerError(f"{name} must be {' or '.join(allowed)}; got '{text[:32]}'")
        return text
    if name in ("strict", "read_only"):
        if text.lower() not in _YES_OR_NO:
            raise CallerError(f"{name} must be true or false; got '{text[:32]}'")
        return _YES_OR_NO[text.lower()]
    try:
        return msgspec.convert(text, int, strict=False)
    except msgspec.ValidationError:
        rule = _TTL_RULE if name == "ttl" else f"{name} must be a whole number"
        raise CallerError(f"{rule}; got '{text[:32]}'") from None
