"""`auto-replace`: lets the cluster replace a dead host without an operator."""

import click

from quorate.base.limits import AUTO_REPLACE_DELAY_MAX_S
from quorate.cli.common.options import Duration
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.output.tables import duration_text, show_document, show_line
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.members import ForgetSpare, SetAutoReplace, ShowAutoReplace
from quorate.interface.reports.documents import AutoReplaceDocument, SpareStatus

SAFE_DELAY_MIN_S = 300


@click.command("auto-replace", epilog="\b\nExamples:\n  quorate auto-replace 30m\n  quorate auto-replace off")
@click.argument("delay", required=False)
@click.option("--forget", metavar="SPARE", help="Stop expecting a spare that you have shut down.")
@node_options
def auto_replace_command(delay: str | None, forget: str | None, cluster: Cluster, as_json: bool) -> None:
    """Replace a host automatically once it has been silent for DELAY.

    DELAY is a duration such as 30m, or off. Choose one that outlasts a reboot. Without DELAY, the command shows the
    setting, the spares, and what will happen next.

    A host that was started with `quorate start --join HOST:PEERPORT --spare` takes the dead host's place. Without a
    spare, the remaining hosts take over its data, if they are enough and have room. Nothing happens while several hosts
    are silent, or if acknowledged writes could be lost.
    """
    if delay is not None and forget is not None:
        raise click.UsageError("give DELAY or --forget, not both")
    call: AdminCall[AutoReplaceDocument] = ShowAutoReplace() if forget is None else ForgetSpare(forget)
    document = cluster.call(call if delay is None else SetAutoReplace(_parse_delay(delay)))
    if delay is not None and 0 < document.delay_s < SAFE_DELAY_MIN_S:
        click.echo(
            "warning: with so short a delay, a reboot can remove a host for good. Use 30m in production", err=True
        )
    show_document(document, as_json, print_auto_replace)


def _parse_delay(text: str) -> int:
    if text.lower() == "off":
        return 0
    if text.isalpha():
        raise click.UsageError("give a delay, as in `quorate auto-replace 30m`, or off")
    return int(Duration(click.IntRange(1, AUTO_REPLACE_DELAY_MAX_S)).convert(text, None, click.get_current_context()))


def print_auto_replace(document: AutoReplaceDocument) -> None:
    setting = f"after {duration_text(document.delay_s)}" if document.delay_s else "off"
    show_line(f"auto-replace: {setting}; spares: {', '.join(map(_spare_text, document.spares)) or 'none'}")
    if document.text:
        show_line(document.text)
    for warning in document.warnings:
        show_line(warning, mark="warning: ")


def _spare_text(spare: SpareStatus) -> str:
    state = f"other {' and '.join(spare.differences)}" if spare.differences else spare.state
    details = [state, spare.region and f"region {spare.region}", spare.zone and f"zone {spare.zone}"]
    return f"{spare.name} ({', '.join(filter(None, details))})"
