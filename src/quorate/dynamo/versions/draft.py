"""What a put wants to write, before `dynamo.store.new_versions` gives it a dot and a time."""

from quorate.dynamo.versions.record_types import VersionVector


class Draft:
    """The fields of a future `Sibling`. The paper needs only the constructor's; `values.plain.drafts` sets the rest."""

    __slots__ = ("content_type", "deleted", "ended", "expiry_ms", "kind", "operation", "removes", "time", "value")

    def __init__(self, value: bytes, content_type: str, kind: int, expiry_ms: int) -> None:
        self.value = value
        self.content_type = content_type
        self.kind = kind
        self.expiry_ms = expiry_ms
        self.operation = 0
        self.ended: tuple[int, ...] = ()
        self.deleted: tuple[int, ...] = ()
        self.time = 0
        """The time of a backdated write, or 0 for now."""
        self.removes: VersionVector | None = None
        """Covers the writes that the put removes, if it spares some that its context covers. The put must not reuse the
        actor of a write that stays."""
