"""Makes lists of hosts compact: a host's workers share a line, and long names lose their common suffix.

Names such as quorate-17.quorate.production.svc.cluster.local would fill a table. Commands that take a node name also
accept the short one (`metadata.workers`). Commands that the output quotes in `backquotes` are not shortened, because
they may contain addresses.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec import Struct
from msgspec.structs import asdict

from quorate.base.errors import CallerError
from quorate.interface.reports.reply import document_of
from quorate.metadata.workers import by_host
from quorate.net.address import join_address, split_address

if TYPE_CHECKING:
    from quorate.base.members import Member
    from quorate.interface.reports.documents import CandidateDocument

_HOST_NAME_FIELDS = ("name", "host", "client_address", "peer_address")


def host_lines(hosts: Sequence[tuple[str, Sequence[Mapping[str, str]]]]) -> list[str]:
    """Return a line with the addresses of each host. Each item of `hosts` has a name, and the ports of each worker."""
    labels = {"client": "clients", "http": "HTTP", "peer": "peers"}
    return [
        f"{name}  "
        + "  ".join(f"{label} {addresses_text([listen[what] for listen in those])}" for what, label in labels.items())
        for name, those in hosts
    ]


def rows_by_host[Node: Member | CandidateDocument](
    nodes: Sequence[Node], all_workers: bool
) -> list[tuple[str, list[Node]]]:
    """Return the label and the nodes of each row of a table: a host, and below it its workers if `all_workers`."""
    rows = []
    for host, workers in by_host(nodes, lambda one: (one.name, one.host)):
        rows.append((host, workers))
        if all_workers and len(workers) > 1:
            rows += [(f"  {one.name}", [one]) for one in workers]
    return rows


def names_by_host(names: Sequence[str], everybody: Sequence[str]) -> list[str]:
    """Replace the `names` of workers by that of their host, if they are all its workers in `everybody`."""
    short = {name: name for name in names}
    for host, workers in by_host(everybody, lambda name: (name, "")):
        if all(name in short for name in workers):
            short |= dict.fromkeys(workers, host)
    return list(dict.fromkeys(short.values()))


def addresses_text(addresses: Sequence[str]) -> str:
    """Format consecutive addresses as a range, such as "127.0.0.1:7401-7402", and any others as a list."""
    try:
        parts = [split_address(address) for address in addresses]
    except CallerError:
        return ", ".join(addresses)
    host, first = parts[0]
    if len(parts) > 1 and parts == [(host, first + place) for place in range(len(parts))]:
        return f"{join_address(host, first)}-{parts[-1][1]}"
    return ", ".join(addresses)


def strip_common_domain(document: Any) -> tuple[Any, list[str]]:
    """Return `document` with the common domain removed from its names, hosts and addresses, and the removed domains."""
    found: dict[str, set[str]] = {field: set() for field in _HOST_NAME_FIELDS}
    for field, text in _walk_host_fields(document_of(document)):
        found[field].add(text.rpartition(":")[0] if field.endswith("_address") else text)
    ends = sorted({end for names in found.values() if (end := common_domain(names))}, key=len, reverse=True)
    if not ends:
        return document, []
    pattern = re.compile(rf"(?<=[\w-])(?:{'|'.join(map(re.escape, ends))})(?![\w-])")
    return map_strings(document, partial(_strip_pattern, pattern)), ends


def common_domain(names: Iterable[str]) -> str:
    """The domain that these host names share, with its dot. Empty if there is none, or if they are IP addresses."""
    labels = [name.split(".") for name in names]
    shared = 0
    while len(labels) > 1 and all(len(each) > shared + 1 for each in labels):
        if len({each[-1 - shared] for each in labels}) > 1:
            break
        shared += 1
    if not shared or labels[0][-1].isdigit():
        return ""
    return "." + ".".join(labels[0][-shared:])


def _walk_host_fields(document: Any) -> Iterator[tuple[str, str]]:
    """Yield the name and value of every field in `document` that contains a host name."""
    for value in document.values() if isinstance(document, dict) else document:
        if isinstance(value, dict | list):
            yield from _walk_host_fields(value)
    if isinstance(document, dict):
        for field in _HOST_NAME_FIELDS:
            if isinstance(document.get(field), str):
                yield field, document[field]


def _strip_pattern(pattern: re.Pattern[str], text: str) -> str:
    parts = text.split("`")
    parts[::2] = [pattern.sub("", part) for part in parts[::2]]
    return "`".join(parts)


def map_strings(value: Any, change: Callable[[str], str]) -> Any:
    """Return a copy of a reply, or of any JSON, in which `change` has replaced each string."""
    if isinstance(value, Struct):
        return type(value)(**{name: map_strings(one, change) for name, one in asdict(value).items()})
    if isinstance(value, dict):
        return {map_strings(name, change): map_strings(one, change) for name, one in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(map_strings(one, change) for one in value)
    return change(value) if isinstance(value, str) else value
