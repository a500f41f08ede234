"""Bucket properties: N, R and W, conflict handling, placement, TTL, grace and durability.

Properties are cluster metadata, and share the ring's version, so all clients of a bucket get the same behaviour. A
change that moves data runs in stages, as a *plan* (`transition`).

Only what an operator has set is stored (`BucketSettings`). Everything else follows the cluster's defaults, and the
default N follows the number of hosts. That N rises automatically as hosts join, but only an operator can lower it.
"""

from collections.abc import Mapping
from typing import Any, Final, Literal, get_args

import msgspec
from msgspec import UNSET, UnsetType
from xxhash import xxh3_64_intdigest

from quorate.base.byte_sizes import SIZE_BYTES_MAX, parse_size
from quorate.base.errors import CallerError
from quorate.base.feature_level import FIRST_LEVEL, LEVEL_0_18
from quorate.base.limits import GRACE_MAX_S, GRACE_MIN_S, MEMBER_TEXT_CHARACTERS_MAX, REGIONS_MAX, REPLICAS_MAX
from quorate.base.plain_text import quote_operands
from quorate.dynamo.ring.pins import NAMED_PINS, Pins

Conflicts = Literal["siblings", "lww", "none"]
Durability = Literal["fsync", "os"]
PlacementMode = Literal["spread", "together"]
WhenFull = Literal["refuse", "evict"]
WhenAlone = Literal["refuse", "accept"]
RestoreGroup = Literal["behaviour", "quorum", "regions", "placement", "space", "dynamodb"]
"""A restore sends one request for each group, in this order, because the target cluster may refuse some."""

W_EACH_REGION = "each"
"""The value of `w` that requires a majority of the replicas in every region."""
USE_DEFAULT = "default"
"""The value that resets a property to the cluster's default."""
TTL_S_MAX = 100 * 365 * 86_400
DEFAULT_N_MAX = 3
"""The default N grows with the number of hosts, up to this limit."""
ALL_REGIONS = "all"
"""The text that is displayed for `regions` if a bucket does not set it."""
DEFAULTS = b""
"""The bucket name that stands for the cluster's defaults. No real bucket has an empty name."""
CACHE_GRACE_S = 60
"""The default `grace` with `when_full=evict`. It is short, because every eviction leaves a tombstone."""
NEW_CLUSTER_UNDO_S = 3_600
UNDO_S_MAX = 30 * 86_400


class Property(msgspec.Struct, frozen=True):
    """The one declaration of a property. Parsing, the check of the feature level, restores, the HTTP API, the
    command's help, the dashboard's form and the manual's table all follow it."""

    name: str
    kind: Literal["count", "seconds", "size", "flag", "choice", "names"]
    label: str
    """The name in the dashboard's form."""
    help: str
    """Markdown, with links as from `docs/start/`."""
    default: str
    """Describes the default, in Markdown."""
    restore_group: RestoreGroup | None
    """None if a restore sets the property itself, after it has loaded the keys."""
    choices: tuple[str, ...] = ()
    """The words that it accepts. For a `choice`, the first is the default."""
    lowest: int = 1
    highest: int = 0
    """The range of a number. For `names`, the most characters."""
    level: int = FIRST_LEVEL
    may_be_default: bool = True
    affects_stored_keys: bool = False
    """True if a change can delete values or tombstones. A merge then does not set it on a bucket with keys."""

    def parse(self, text: str) -> Any:
        """Return the value for `BucketSettings`, which is None for `default`. Raises `CallerError`."""
        if text == USE_DEFAULT:
            return None
        if text in self.choices:
            return text
        match self.kind:
            case "choice":
                rule = " or ".join(self.choices)
            case "size":
                return parse_size(self.name, text) or None
            case "flag":
                if text.lower() in ("true", "false"):
                    return text.lower() == "true"
                rule = "true or false"
            case "names":
                names = list(dict.fromkeys(part.strip() for part in text.split(",")))
                if all(names) and len(names) <= REGIONS_MAX and len(text) <= self.highest:
                    return ",".join(names)
                rule = "names, separated by commas, such as eu,us"
            case _:
                try:
                    return msgspec.convert(text, int, strict=False)
                except msgspec.ValidationError:
                    rule = "a whole number of seconds" if self.kind == "seconds" else "a whole number"
        raise CallerError(f"{self.name} must be {rule}; got '{text[:32]}'")

    def check_range(self, value: object) -> None:
        if type(value) is int and not self.lowest <= value <= self.highest:
            unit = _UNITS.get(self.kind, "")
            raise CallerError(f"{self.name} must be from {self.lowest} to {self.highest}{unit}; got {value}")


_UNITS: Final = {"seconds": " seconds", "size": " bytes"}
_DECLARED: Final = (
    Property(
        "n",
        "count",
        label="Replicas (n)",
        help="Replicas of each key.",
        default="one per host, up to 3",
        restore_group="quorum",
        highest=REPLICAS_MAX,
    ),
    Property(
        "r",
        "count",
        label="Read quorum (r)",
        help="Replicas that a read [waits for](../operate/quorums.md).",
        default="a majority of `n`",
        restore_group="quorum",
        highest=REPLICAS_MAX,
    ),
    Property(
        "w",
        "count",
        label="Write quorum (w)",
        help="Replicas that a write waits for. `each` waits for a majority in every region.",
        default="a majority of `n`",
        restore_group="quorum",
        choices=(W_EACH_REGION,),
        highest=REPLICAS_MAX,
    ),
    Property(
        "conflicts",
        "choice",
        label="Conflicts",
        help="`siblings` keeps all concurrent values, and `lww` the latest. With `none`, a majority decides each "
        "write, for lists, streams and transactions.",
        default="`siblings`",
        restore_group="behaviour",
        choices=get_args(Conflicts),
        affects_stored_keys=True,
    ),
    Property(
        "ttl",
        "seconds",
        label="TTL in s (0: forever)",
        help="Seconds from a key's last write until it [expires](../build/keys.md#ttls). 0 means never.",
        default="0",
        restore_group="behaviour",
        lowest=0,
        highest=TTL_S_MAX,
        affects_stored_keys=True,
    ),
    Property(
        "durability",
        "choice",
        label="Durability",
        help="With `fsync`, an acknowledged write survives a power failure. `os` is faster, and can lose the last "
        "second of writes to one.",
        default="`fsync`",
        restore_group="behaviour",
        choices=get_args(Durability),
    ),
    Property(
        "strict",
        "flag",
        label="Strict",
        help="If `true`, no fallback replaces an unreachable replica. Requests fail instead.",
        default="`false`",
        restore_group="behaviour",
    ),
    Property(
        "regions",
        "names",
        label="Regions",
        help="The [regions](../operate/regions.md) that store the bucket, such as `eu,us`.",
        default="all",
        restore_group="regions",
        highest=REGIONS_MAX * MEMBER_TEXT_CHARACTERS_MAX,
    ),
    Property(
        "read_only",
        "flag",
        label="Read-only",
        help="If `true`, only [a load](../build/buckets.md#load-a-read-only-bucket) changes the keys.",
        default="`false`",
        restore_group=None,
        may_be_default=False,
    ),
    Property(
        "placement",
        "choice",
        label="Placement",
        help="With `together`, [all keys have the same replicas](../build/buckets.md#keep-a-bucket-together).",
        default="`spread`",
        restore_group="placement",
        choices=get_args(PlacementMode),
    ),
    Property(
        "grace",
        "seconds",
        label="Grace in s (empty: default)",
        help="Seconds for which [tombstones are kept](../operate/failures.md#choose-a-grace-period).",
        default="a day; 20 minutes with `--as-redis`; a minute with `evict`",
        restore_group="space",
        lowest=GRACE_MIN_S,
        highest=GRACE_MAX_S,
        affects_stored_keys=True,
    ),
    Property(
        "max_size",
        "size",
        label="Size limit (empty: none)",
        help="The [limit](../operate/quotas.md) on one copy of the live keys, such as `20GB`.",
        default="none",
        restore_group="space",
        highest=SIZE_BYTES_MAX,
        may_be_default=False,
        affects_stored_keys=True,
    ),
    Property(
        "when_full",
        "choice",
        label="When full",
        help="With `evict`, the bucket is a cache that deletes old keys.",
        default="`refuse`",
        restore_group="space",
        choices=get_args(WhenFull),
        may_be_default=False,
        affects_stored_keys=True,
    ),
    Property(
        "read_lease",
        "flag",
        label="Read lease",
        help="If `true`, a `conflicts=none` leader [reads alone](../internals/consensus.md). That is faster, but a "
        "read can be stale if a host's clocks stop.",
        default="`false`",
        restore_group="behaviour",
    ),
    Property(
        "local_reads",
        "flag",
        label="Local reads",
        help="If `true`, Redis after plain `READONLY` and DynamoDB without `ConsistentRead` may "
        "[read their own region](../operate/regions.md#local-reads).",
        default="`true`",
        restore_group="behaviour",
    ),
    Property(
        "undo",
        "seconds",
        label="Undo in s (0: never)",
        help="Seconds in which a flush or deletion [can be undone](../build/buckets.md#undo-a-flush-or-deletion).",
        default="an hour; 0 with `evict` or an allkeys `maxmemory`",
        restore_group="space",
        lowest=0,
        highest=UNDO_S_MAX,
    ),
    Property(
        "echo_aws",
        "flag",
        label="Echo AWS options",
        help="If `true`, a DynamoDB table [accepts encryption and recovery options]"
        "(../build/dynamodb.md#terraform-and-opentofu), without providing them.",
        default="`false`",
        restore_group="dynamodb",
    ),
    Property(
        "when_alone",
        "choice",
        label="When alone",
        help="With `accept`, a host that reaches no other [still serves reads and writes]"
        "(../operate/quorums.md#serve-from-the-last-host).",
        default="`refuse`",
        restore_group="behaviour",
        choices=get_args(WhenAlone),
        level=LEVEL_0_18,
    ),
    Property(
        "audit",
        "flag",
        label="Audit writes",
        help="If `true`, the [audit log](../operate/security.md#who-changed-this-key) has a line for each write, with "
        "its user and key.",
        default="`false`",
        restore_group="behaviour",
        level=LEVEL_0_18,
    ),
)
PROPERTIES: Final = {one.name: one for one in _DECLARED}


class BucketProperties(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The effective properties of a bucket: its own settings applied over the defaults."""

    n: int = 3
    """The number of replicas of each key."""
    r: int = 2
    """The number of replicas that must answer a read."""
    w: int = 2
    """The number of replicas that must acknowledge a write."""
    conflicts: Conflicts = "siblings"
    """`siblings` keeps all concurrent values. `lww` keeps the one with the latest timestamp. `none` prevents conflicts:
    a majority of the replicas decides each write, and requests fail without a majority."""
    ttl: int = 0
    """The seconds until a value expires, unless the put has its own TTL. 0 means never."""
    durability: Durability = "os"
    """With `os`, an acknowledged write survives a killed process. With `fsync`, it also survives a power cut. A ring
    that sets neither means `os`, so clusters store `fsync` in their defaults (`metadata.default_settings`)."""
    strict: bool = False
    """True if only the N replicas count towards a quorum, and fallbacks do not."""
    every_region: bool | UnsetType = UNSET
    """True for `w=each`: a write is acknowledged only when every region has stored it."""
    regions: str | UnsetType = UNSET
    """The names of the regions that store the bucket, separated by commas. Unset means all regions."""
    read_only: bool | UnsetType = UNSET
    """True if clients cannot write. Only an operator's bulk load, rollback or `restore --replace` changes the keys."""
    placement: Literal["together"] | UnsetType = UNSET
    """Set if all keys have the same replicas. Otherwise the bucket is spread over all members."""
    pinned_to: int | UnsetType = UNSET
    """With `placement=together`, the partition whose replicas store the bucket, modulo the number of partitions. It
    follows from the bucket's name and `BucketTable.pins`."""
    grace: int | UnsetType = UNSET
    """The seconds for which tombstones are kept. If unset, the value with which the cluster was created applies."""
    max_size: int | UnsetType = UNSET
    """The most bytes that one copy of the live keys may take, across the cluster."""
    when_full: WhenFull | UnsetType = UNSET
    """At `max_size`, `refuse` rejects the writes that add data, and `evict` deletes old keys."""
    read_lease: bool | UnsetType = UNSET
    """True if, with `conflicts=none`, a leader that holds a lease serves reads without asking other replicas."""
    local_reads: bool | UnsetType = UNSET
    """True if clients that accept old values read their own region. Unset means true."""
    undo: int | UnsetType = UNSET
    """The seconds for which a flush or deletion keeps the keys for a rollback. Unset means 0."""
    echo_aws: bool | UnsetType = UNSET
    """True if a DynamoDB table may report encryption and point-in-time recovery, although it has neither."""
    when_alone: WhenAlone | UnsetType = UNSET
    """With `accept`, a host that reaches no other serves requests from its own copy. Unset means `refuse`."""
    audit: bool | UnsetType = UNSET
    """True if the audit log has a line for each write."""

    @property
    def pin(self) -> int | None:
        """The partition to which the bucket is pinned, or None if it is spread over all members."""
        return None if self.pinned_to is UNSET else self.pinned_to

    @property
    def region_names(self) -> list[str]:
        return self.regions.split(",") if self.regions else []

    def validate(self) -> None:
        """Raise `CallerError` unless the properties make sense together."""
        for name, declared in PROPERTIES.items():
            declared.check_range(getattr(self, name))
        for name, value in (("r", self.r), ("w", self.w)):
            if value > self.n:
                raise CallerError(
                    f"{name}={value} is above n={self.n}, so no request could succeed. Lower it, or raise n"
                )
        if self.uses_consensus and self.when_alone == "accept":
            raise CallerError(
                "with conflicts=none, a majority of the replicas decides, so when_alone cannot be accept. If the "
                f"bucket already has that setting, reset it: when_alone={USE_DEFAULT}"
            )
        if self.uses_consensus:
            self._refuse_custom_quorum()

    def _refuse_custom_quorum(self) -> None:
        """Raise `CallerError` if a `conflicts=none` bucket overrides r, w or strict."""
        needed = {"r": majority(self.n), "w": majority(self.n), "strict": True}
        wrong = [name for name, value in needed.items() if getattr(self, name) != value]
        if self.every_region and "w" not in wrong:
            wrong.append("w")
        if wrong:
            resets = " ".join([f"{name}={USE_DEFAULT}" for name in wrong])
            raise CallerError(
                f"with conflicts=none, a majority of the replicas decides, so {' and '.join(wrong)} cannot be set. If "
                f"the bucket already has such a setting, reset it: {resets}"
            )

    @property
    def uses_consensus(self) -> bool:
        """True for `conflicts=none`: consensus decides each write (`values.consensus`)."""
        return self.conflicts == "none"

    @property
    def accepts_alone(self) -> bool:
        """True if `when_alone=accept` takes effect. `strict` and `w=each` always need their quorums."""
        return self.when_alone == "accept" and not (self.strict or self.every_region)

    @property
    def uses_majority_quorums(self) -> bool:
        return min(self.r, self.w) >= majority(self.n) and not self.accepts_alone

    @property
    def r_before_write(self) -> int:
        """The number of replicas that a read-modify-write must read.

        If W is a majority, this is enough to see every acknowledged write, even where the bucket's own R is lower.
        """
        return max(self.r, self.n - self.w + 1) if 2 * self.w > self.n else self.r


class BucketSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The properties that an operator has set for one bucket, or as defaults. None means that a property is not set."""

    n: int | None = None
    r: int | None = None
    w: int | Literal["each"] | None = None
    conflicts: Conflicts | None = None
    ttl: int | None = None
    durability: Durability | None = None
    strict: bool | None = None
    regions: str | None = None
    read_only: bool | None = None
    placement: PlacementMode | None = None
    grace: int | None = None
    max_size: int | None = None
    when_full: WhenFull | None = None
    read_lease: bool | None = None
    local_reads: bool | None = None
    undo: int | None = None
    echo_aws: bool | None = None
    when_alone: WhenAlone | None = None
    audit: bool | None = None

    @property
    def own_grace(self) -> int | None:
        """The `grace` that these settings give or imply. None if it is inherited."""
        return CACHE_GRACE_S if self.grace is None and self.when_full == "evict" else self.grace

    @property
    def own_undo(self) -> int | None:
        """The `undo` that these settings give or imply. None if it is inherited."""
        return 0 if self.undo is None and self.when_full == "evict" else self.undo

    def changed(self, changes: Mapping[str, str]) -> BucketSettings:
        """Return these settings with `changes` applied, which map property names to text. Raises `CallerError`."""
        for name in changes:
            if name not in PROPERTIES:
                known = ", ".join(PROPERTIES)
                raise CallerError(f"unknown bucket property '{name}'. Supported properties: {known}")
        values: dict[str, Any] = {name: PROPERTIES[name].parse(text) for name, text in changes.items()}
        return msgspec.structs.replace(self, **values)

    def over(self, below: BucketProperties, bucket: bytes = DEFAULTS) -> BucketProperties:
        """Apply these settings to the inherited properties `below`. Setting n also resets r and w to a majority."""
        n = below.n
        r = below.r
        w = below.w
        strict = below.strict
        conflicts = below.conflicts if self.conflicts is None else self.conflicts
        if self.n is not None:
            n = self.n
            r = majority(self.n)
            w = majority(self.n)
        if "none" in (conflicts, below.conflicts):
            r = majority(n)
            w = majority(n)
            strict = conflicts == "none"
        if isinstance(self.w, int):
            w = self.w
        elif self.w == W_EACH_REGION:
            w = majority(n)
        inherited = UNSET if conflicts == "none" else below.every_region
        pinned_to = below.pinned_to if self.placement is None else UNSET
        if self.placement == "together":
            pinned_to = 0 if bucket == DEFAULTS else xxh3_64_intdigest(bucket) % NAMED_PINS
        return BucketProperties(
            n,
            r if self.r is None else self.r,
            w,
            conflicts,
            below.ttl if self.ttl is None else self.ttl,
            below.durability if self.durability is None else self.durability,
            strict if self.strict is None else self.strict,
            inherited if self.w is None else self.w == W_EACH_REGION or UNSET,
            below.regions if self.regions is None else self.regions,
            self.read_only or UNSET,
            UNSET if pinned_to is UNSET else "together",
            pinned_to,
            below.grace if self.own_grace is None else self.own_grace,
            self.max_size or UNSET,
            self.when_full or ("refuse" if self.max_size else UNSET),
            read_lease=below.read_lease if self.read_lease is None else self.read_lease,
            local_reads=below.local_reads if self.local_reads is None else self.local_reads,
            undo=below.undo if self.own_undo is None or (self.undo is None and not below.undo) else self.own_undo,
            echo_aws=below.echo_aws if self.echo_aws is None else self.echo_aws,
            when_alone=self.when_alone or (UNSET if conflicts == "none" else below.when_alone),
            audit=below.audit if self.audit is None else self.audit,
        )

    def with_quorum_of(self, other: BucketSettings) -> BucketSettings:
        """Return these settings with the n, r, w, regions and placement of `other`."""
        return msgspec.structs.replace(
            self, n=other.n, r=other.r, w=other.w, regions=other.regions, placement=other.placement
        )


EMPTY_SETTINGS = BucketSettings()
DROP_SIBLINGS: Final = "drop_siblings"
"""An option that a request may give beside the properties. If it is "true", a change of `conflicts` drops siblings."""


class BucketTable(msgspec.Struct, frozen=True):
    """The settings of all buckets, and the cluster's defaults."""

    copies: int = DEFAULT_N_MAX
    """The N that applies where no operator has set one. It follows the number of hosts (`copies_for`)."""
    defaults: BucketSettings = EMPTY_SETTINGS
    """The settings that apply to every bucket that does not override them."""
    buckets: dict[bytes, BucketSettings] = {}
    """The settings of each bucket that has any."""
    converts: bytes | UnsetType = UNSET
    """The bucket (or `DEFAULTS`) whose `conflicts` setting is being changed. During that change the ring holds an old
    and a new `BucketTable`, and only the old one has this field set."""
    refuses_siblings: bool | UnsetType = UNSET
    """Set beside `converts` if the change must be aborted rather than drop a sibling. Since level 16."""
    pins: Pins | UnsetType = UNSET
    """Where the buckets with `placement=together` are stored. Only changes of members and `align` change it."""

    def settings(self, bucket: bytes) -> BucketSettings:
        return self.defaults if bucket == DEFAULTS else self.buckets.get(bucket, EMPTY_SETTINGS)

    def properties(self, bucket: bytes) -> BucketProperties:
        """Return the effective properties of `bucket`. For `DEFAULTS`, return those of a bucket without settings."""
        defaults = self._default_properties()
        settings = self.buckets.get(bucket)
        return self._with_pin(bucket, defaults if settings is None else settings.over(defaults, bucket))

    def all_properties(self) -> dict[bytes, BucketProperties]:
        """Return the effective properties of `DEFAULTS`, followed by those of the `special_buckets`."""
        defaults = self._default_properties()
        found = {name: self.settings(name).over(defaults, name) for name in self.special_buckets()}
        return {name: self._with_pin(name, one) for name, one in {DEFAULTS: defaults, **found}.items()}

    def special_buckets(self) -> list[bytes]:
        """Return the buckets that may differ from the defaults: those with settings, and databases with own pins."""
        if self.pins is UNSET or self.defaults.placement != "together":
            return list(self.buckets)
        return list(dict.fromkeys([*self.buckets, *self.pins.separate_databases()]))

    def _with_pin(self, bucket: bytes, properties: BucketProperties) -> BucketProperties:
        if self.pins is UNSET or properties.pin is None:
            return properties
        if self.buckets.get(bucket, EMPTY_SETTINGS).placement is None:
            return msgspec.structs.replace(properties, pinned_to=self.pins.inherited_partition(bucket))
        return msgspec.structs.replace(properties, pinned_to=self.pins.named_partition(properties.pin))

    def _default_properties(self) -> BucketProperties:
        quorum = majority(self.copies)
        return self.defaults.over(BucketProperties(n=self.copies, r=quorum, w=quorum))

    def changed(self, bucket: bytes, changes: Mapping[str, str]) -> BucketTable:
        """Return the table after applying `changes` to a bucket, or to `DEFAULTS`. Raises `CallerError`."""
        if bucket == DEFAULTS:
            for declared in PROPERTIES.values():
                if declared.name in changes and not declared.may_be_default:
                    other_way = ", or use `quorate maxmemory`" if declared.name in ("max_size", "when_full") else ""
                    raise CallerError(f"{declared.name} cannot be a default: set it for each bucket{other_way}")
            table = msgspec.structs.replace(self, defaults=self.defaults.changed(changes))
        else:
            settings = {**self.buckets, bucket: self.buckets.get(bucket, EMPTY_SETTINGS).changed(changes)}
            if settings[bucket] == EMPTY_SETTINGS:
                del settings[bucket]
            table = msgspec.structs.replace(self, buckets=settings)
        table.properties(bucket).validate()
        for name, properties in table.all_properties().items() if bucket == DEFAULTS else ():
            try:
                properties.validate()
            except CallerError as error:
                raise CallerError(
                    f"the change is invalid for bucket '{name.decode(errors='replace')}': {error}"
                ) from None
        return table

    def with_quorums_of(self, other: BucketTable, several_regions: bool = False) -> BucketTable:
        """Return the table to use during a ring change: this new table, but with the n, r, w, regions and placement of
        the old table `other`.

        The bucket that `other.converts` names also keeps its old `conflicts`. So does a bucket that changes to
        `conflicts=none`, if it had an R or W below a majority, or if the cluster has several regions.
        """

        def settings(name: bytes, mine: BucketSettings, theirs: BucketSettings) -> BucketSettings:
            found = mine.with_quorum_of(theirs)
            before = other.properties(name)
            waits = name == other.converts or (
                self.properties(name).uses_consensus
                and (not before.uses_majority_quorums or (several_regions and not before.uses_consensus))
            )
            return msgspec.structs.replace(found, conflicts=theirs.conflicts, strict=theirs.strict) if waits else found

        buckets = {
            name: settings(name, self.buckets.get(name, EMPTY_SETTINGS), other.buckets.get(name, EMPTY_SETTINGS))
            for name in {**self.buckets, **other.buckets}
        }
        return BucketTable(
            other.copies,
            settings(DEFAULTS, self.defaults, other.defaults),
            {name: found for name, found in buckets.items() if found != EMPTY_SETTINGS},
            pins=other.pins,
        )


def needs_consensus_message(bucket: bytes, feature: str = "conditions need") -> str:
    """Return the error message for a feature that needs `conflicts=none`. The message begins with `feature`, such as
    "lists need"."""
    return (
        f"{feature} a conflicts=none bucket. Run `quorate bucket set {quote_operands(bucket)} conflicts=none`, or "
        "`quorate as-redis` to convert the whole cluster for Redis software"
    )


def read_only_message(bucket: bytes) -> str:
    """Return the error message for a write to a read-only bucket, including the remedy."""
    name = bucket.decode(errors="backslashreplace")
    return f"bucket '{name}' is read-only. To change it: quorate bucket set {quote_operands(bucket)} read_only=false"


def majority(n: int) -> int:
    return n // 2 + 1


def copies_for(hosts: int) -> int:
    """Return the default N for a cluster with this many hosts: 1, 2, and then 3."""
    return min(DEFAULT_N_MAX, hosts)


def default_properties(hosts: int) -> BucketProperties:
    return BucketTable(copies_for(hosts)).properties(DEFAULTS)
