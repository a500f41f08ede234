"""What the ring stores about automatic replacement (`node.admin.replacement`): the delay, spares and past plans."""

from typing import Annotated, Final

import msgspec

from quorate.base.limits import SPARES_MAX
from quorate.base.ranges import Count, Text

ATTEMPTS_KEPT_MAX: Final = 4 * SPARES_MAX


class Attempt(msgspec.Struct, frozen=True):
    """A plan that the cluster has begun automatically."""

    host: Text
    spare_id: Text
    """The id of the spare's first worker. Empty if the remaining hosts took over."""
    began_ms: Count
    """In Unix time."""
    last_number: Count
    """The ring's highest member number before the plan. It shows whether a host has joined since."""


class AutoReplace(msgspec.Struct, frozen=True):
    delay_s: Count = 0
    """How long a host must be silent. 0 turns automatic replacement off."""
    spares: Annotated[list[Text], msgspec.Meta(max_length=SPARES_MAX)] = []
    """The names of the known spares. They are stored so that a dead spare is still missed after a restart."""
    attempts: Annotated[list[Attempt], msgspec.Meta(max_length=ATTEMPTS_KEPT_MAX)] = []
    """The latest attempts since an operator set the delay, oldest first."""


AUTO_REPLACE_OFF: Final = AutoReplace()
