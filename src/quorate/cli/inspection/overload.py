"""The warning of `quorate status` about overloaded nodes. The dashboard has the same in `overload.js`."""

from collections.abc import Mapping, Sequence
from math import ceil
from typing import Final

from quorate.cli.output.tables import names_text
from quorate.interface.reports.documents import ClusterDocument

_SOURCES_SHOWN_MAX: Final = 3
_SHARE_SHOWN_MIN: Final = 0.05


def overload_lines(status: ClusterDocument) -> list[str]:
    """Return one line for all overloaded nodes: what their clients suffer, and who sends the load."""
    members = [one for one in status.members if one.report.overload.is_overloaded]
    if not members:
        return []
    names = status.shorten(one.name for one in members)
    reports = [one.report.overload for one in members]
    longest_wait_s = max(one.longest_wait_s for one in reports)
    effects = [
        f"clients that give up: {ceil(sum(one.gave_up_per_s for one in reports)):,}/s",
        f"waiting: {sum(one.waiting for one in reports):,}, for up to {longest_wait_s:.1f} s",
    ]
    if refused := ceil(sum(one.refused_per_s for one in reports)):
        effects.append(f"refused requests: {refused:,}/s")
    sentences = [f"{names_text(names)} {'is' if len(names) == 1 else 'are'} overloaded ({'; '.join(effects)})."]
    if users := _shares_text([one.users for one in reports]):
        sentences.append(f"Load by user: {users}.")
    if addresses := _shares_text([one.addresses for one in reports]):
        sentences.append(f"By address: {addresses}.")
    return [" ".join([*sentences, "Reduce the load, or add nodes. `quorate top` shows the busiest buckets and keys."])]


def _shares_text(shares_by_node: Sequence[Mapping[str, float]]) -> str:
    """List the largest mean shares, as in "shop 80%, mail 15%"."""
    means: dict[str, float] = {}
    for shares in shares_by_node:
        for name, share in shares.items():
            means[name] = means.get(name, 0.0) + share / len(shares_by_node)
    largest = sorted(means.items(), key=lambda item: -item[1])[:_SOURCES_SHOWN_MAX]
    return ", ".join(f"{name} {share:.0%}" for name, share in largest if share >= _SHARE_SHOWN_MIN)
