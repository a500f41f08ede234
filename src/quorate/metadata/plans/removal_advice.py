"""Chooses the command that errors, `quorate status` and the dashboard recommend for removing permanently lost members.

- `leave --stopped` is refused if too few nodes or hosts for n would remain.
- `leave --stopped` and `replace --stopped` remove only one member or host, and need a majority. With a second lost
  member, they would wait forever.
- `force` always works if it names all lost members.
- Lowering n does not help, because that change waits for the lost member.
"""

from collections.abc import Collection, Sequence

from quorate.base.members import Member
from quorate.base.plain_text import quote_shell_word
from quorate.metadata.placement.regions import format_region, members_by_region
from quorate.metadata.workers import named_hosts


def removal(members: Sequence[Member], lost: Collection[int], counts: Sequence[int], may_plan: bool = True) -> str:
    """Return the command, or a choice of two, that removes all `lost` members.

    `counts` are the values of n in use. If `may_plan` is false, the remaining members cannot run `leave` or `replace`,
    so the command is `force`.
    """
    regions = members_by_region(members)
    gone = [region for region, found in regions.items() if all(member.number in lost for member in found)]
    if may_plan and len(regions) > len(gone) == 1 and len(regions[gone[0]]) == len(lost):
        return f"`quorate leave --region {quote_shell_word(gone[0])} --stopped`"
    names = names_for_command(members, lost)
    force = f"`quorate force {' '.join(f'--lost {quote_shell_word(name)}' for name in names)}`"
    if len(names) != 1 or not may_plan:
        return force
    replace = f"`quorate replace {quote_shell_word(names[0])} --by NEW --stopped`"
    if describe_shortage(members, [member for member in members if member.number not in lost], counts):
        return f"{replace}, or {force} if you have no new node"
    return f"{replace} or `quorate leave {quote_shell_word(names[0])} --stopped`"


def names_for_command(members: Sequence[Member], lost: Collection[int]) -> list[str]:
    """Return the names by which a command should refer to the `lost` members.

    If all workers of a host are lost, the host's name stands for them.
    """
    names: list[str] = []
    for name, workers in named_hosts(members):
        gone = [member.name for member in workers if member.number in lost]
        names += [name] if len(gone) == len(workers) else gone
    return names


def describe_shortage(before: Sequence[Member], after: Sequence[Member], counts: Sequence[int]) -> str:
    """Return an error text if going from `before` to `after` leaves too few members or hosts, or else "".

    Too few means fewer than before, and fewer than some n in `counts`. Each region is checked separately. A region that
    leaves as a whole is ignored, because the other regions have its data.
    """
    regions, left = members_by_region(before), members_by_region(after)
    several = len({**regions, **left}) > 1
    for region, members in regions.items():
        if region in left or not left:
            short = _describe_region_shortage(members, left.get(region, []), counts)
            if short:
                return f"{short} in {format_region(region)}" if several else short
    return ""


def _describe_region_shortage(before: Sequence[Member], after: Sequence[Member], counts: Sequence[int]) -> str:
    hosts_before, hosts_after = (len({member.host for member in members}) for members in (before, after))
    for n in counts:
        for what, had, left in (("nodes", len(before), len(after)), ("hosts", hosts_before, hosts_after)):
            if min(n, left) < min(n, had):
                return f"n={n} needs {n} {what}, and only {left} would remain"
    return ""
