"""Compares the settings that clients depend on, such as the password, between a waiting node and a member.

The waiting node sends a digest of each, keyed by its id. Each member compares those with its own settings, and reports
only the names that differ. So no password or digest is stored, shown, or sent to a waiting node.
"""

import hmac
from collections.abc import Mapping, Sequence

from quorate.metadata.messages import Candidacy

ClientSettings = Mapping[str, str]
"""The values of a node's settings, by name."""


def digests_of(settings: ClientSettings, node_id: str) -> dict[str, str]:
    return {name: _digest(node_id, name, value) for name, value in settings.items()}


def differing_settings(workers: Sequence[Candidacy], own: ClientSettings) -> list[str]:
    """Return the settings in which any of the waiting `workers` differs from `own`. Another release may not send all
    of them, so only those that both sides have count."""
    return [name for name, value in own.items() if any(_differs(one, name, value) for one in workers)]


def _differs(candidate: Candidacy, name: str, value: str) -> bool:
    theirs = candidate.settings.get(name)
    return theirs is not None and not hmac.compare_digest(theirs.encode(), _digest(candidate.id, name, value).encode())


def _digest(node_id: str, name: str, value: str) -> str:
    return hmac.digest(node_id.encode(), f"{name}={value}".encode(errors="surrogatepass"), "sha256").hex()
