"""`start` runs a node or a host's workers in the foreground. `doctor` checks that a host can run a node."""

import json
import os
import shutil
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import click

from quorate.base.limits import WORKERS_MAX
from quorate.base.plain_text import printable
from quorate.cli.common.options import Duration, LocalPath, cluster_password_option, json_option, new_cluster_options
from quorate.cli.exit_codes import ERROR, OK
from quorate.server.configuration import NodeConfiguration, load_configuration
from quorate.server.settings.worker_count import has_workers

_COLOURS_BY_STATE = {"ok": "green", "warning": "yellow", "problem": "red"}

_FOUNDING_DEFAULTS = {"peers": [], "partitions": 0, "grace_s": 0, "conflicts": "", "secret": "", "spare": False}
"""A worker that is added to a running host ignores these settings. The cluster may have changed its secret, too."""


def _parse_workers(text: str) -> int | str:
    if text.lower() == "auto":
        return "auto"
    with suppress(ValueError):
        if 1 <= int(text) <= WORKERS_MAX:
            return int(text)
    raise click.BadParameter(f"expected auto, or a number from 1 to {WORKERS_MAX}; got {text!r}")


@click.command(
    "start",
    epilog="\b\nExamples:\n  quorate start --data ./n1                               a new cluster; later, its node\n"
    "  quorate start --data /srv/quorate --peers h1:7601,h2:7601,h3:7601       on each of three hosts\n"
    "  quorate start --data /mnt/n1 --new-cluster              the same in an empty volume, at the first start\n"
    "  quorate start --data quorate-data/n2                    one node of `quorate up`\n"
    "  quorate start --name n2 --data /srv/n2 --cluster cluster.json --config n2.toml\n"
    "  quorate start --name n4 --data /srv/n4 --cluster cluster.json --join 10.0.0.1:7601\n"
    "  quorate start --name n4 --workers auto --data /srv/n4 --config n4.toml --join 10.0.0.1:7601",
)
@click.option("--name", help="The node's name.")
@click.option("--data", type=LocalPath(path_type=str), help="The node's data directory.")
@click.option("--config", type=LocalPath(dir_okay=False), help="TOML file. Options override it.")
@click.option("--cluster", metavar="FILE", help="A member's cluster.json: gives a new directory its membership.")
@click.option(
    "--join",
    metavar="HOST:PORT,…",
    help="Peer addresses of members: a new node joins their cluster; a member looks there for the others.",
)
@click.option(
    "--peers",
    metavar="HOST:PORT,…",
    help="Peer addresses of all nodes, this one's included: the nodes start a cluster together.",
)
@click.option("--spare", is_flag=True, default=None, help="With --join: wait to replace a host that dies.")
@click.option("--new-cluster", is_flag=True, default=None, help="Start a new cluster in an empty directory.")
@click.option("--restored", is_flag=True, default=None, help="Declare that the directory was restored from a snapshot.")
@click.option("--client-listen", metavar="HOST:PORT", help="Listen for clients here.")
@click.option(
    "--http-listen", metavar="HOST:PORT", help="Listen for HTTP here.  [default: 127.0.0.1, client port + 100]"
)
@click.option("--peer-listen", metavar="HOST:PORT", help="Listen for other nodes here.")
@click.option(
    "--shared-client-listen",
    metavar="HOST:PORT",
    help="Spread the clients of this address over all workers.  [default: port 7400, if the client port is 7401]",
)
@click.option(
    "--shared-http-listen",
    metavar="HOST:PORT",
    help="The same for HTTP, with the host's readiness and metrics.  [default: port 7500, if the HTTP port is 7501]",
)
@click.option("--client-advertise", metavar="HOST:PORT", help="Address that clients connect to, if different.")
@click.option("--http-advertise", metavar="HOST:PORT", help="Address for HTTP clients, if different.")
@click.option(
    "--http-host",
    "http_hosts",
    multiple=True,
    metavar="NAME",
    help="Another host name that HTTP requests may use.",
)
@click.option("--peer-advertise", metavar="HOST:PORT", help="Address that other nodes connect to, if different.")
@click.option(
    "--host", help="Name of its machine. Replicas of a key are placed on different hosts.  [default: hostname]"
)
@click.option("--zone", help="Zone of the node.")
@click.option("--region", help="Region of the node, if the cluster spans data centres that are far apart.")
@click.option("--weight", type=int, help="Its share of the data, relative to other nodes.")
@click.option(
    "--workers",
    type=_parse_workers,
    metavar="N|auto",
    help="Number of worker processes on this host. auto fits a new host to its cores and memory.  "
    "[default: as the directory has, or 1]",
)
@cluster_password_option
@click.option("--tls-certificate", metavar="FILE", help="Certificate: clients then need TLS.")
@click.option("--tls-key", metavar="FILE", help="Key of the certificate, if it is in another file.")
@click.option("--tls-client-ca", metavar="FILE", help="Accept clients with a certificate from this CA only.")
@click.option(
    "--tls-auth-clients-user",
    type=click.Choice(["off", "CN"]),
    help="With CN, the Common Name of a client's certificate is its user.  [default: off]",
)
@click.option("--tls-optional", is_flag=True, default=None, help="Accept clients without TLS, too.")
@click.option(
    "--allow-clear-text",
    is_flag=True,
    default=None,
    envvar="QUORATE_ALLOW_CLEAR_TEXT",
    help="Without a certificate, serve clients on other machines anyway. They still need the password."
    "  [env: QUORATE_ALLOW_CLEAR_TEXT]",
)
@new_cluster_options
@click.option("--grace", "grace_s", type=Duration(), help="Time that a new cluster keeps tombstones.")
@click.option("--log-format", type=click.Choice(["text", "json"]), help="How log lines are written.  [default: text]")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    help="Least severe log lines to write.  [default: info]",
)
@click.option("--insecure", is_flag=True, default=None, help="Listen for other machines without a password or TLS.")
@click.option(
    "--accept-partial-transactions", is_flag=True, default=None,
    help="After lost disks, or if the node was given up, continue even if transactions could be half-applied.",
)  # fmt: skip
@click.option("--attached", is_flag=True, hidden=True, help="Stop when stdin ends; report peers on stdout.")
@click.option("--supervised", is_flag=True, hidden=True, help="The parent answers what clients ask of local nodes.")
@click.option("--host-link", type=(int, int, int), hidden=True, help="Run as a worker, with these sockets to its host.")
@click.option("--added", is_flag=True, hidden=True, help="Join the cluster of the host's other workers.")
@click.option("--json", "as_json", is_flag=True, hidden=True, help="Events are JSON anyway.")
def start_command(
    config: Path | None,
    attached: bool,
    supervised: bool,
    as_json: bool,
    host_link: tuple[int, int, int] | None = None,
    added: bool = False,
    **flags: Any,
) -> int:
    """Run one node until Ctrl-C or SIGTERM.

    If the data directory belongs to a node, that node resumes. If the directory does not exist, the node starts
    a new cluster. An empty directory is refused without --new-cluster, because its volume may not be mounted.

    To start a cluster on several machines, run the same command on each, with the addresses of all in --peers. Each
    needs the same QUORATE_SECRET and QUORATE_PASSWORD, and either --tls-certificate or --allow-clear-text. The same
    command resumes a node, and replaces a lost disk.

    To add a node to a cluster, use --join, and then run `quorate join NAME`. The new node needs the cluster's secret:
    from --cluster (the cluster.json of any member), `secret` in --config, or QUORATE_SECRET. With --spare, it waits
    until `quorate auto-replace` needs it.

    --workers K runs K processes n4.1, n4.2, … on one host, for several cores. Each has its own directory in --data, and
    uses the ports that follow those given. A worker that exits or hangs is restarted. To change their number, start
    with another K, and run the `quorate join` or `quorate leave` that the log shows.

    Prints a JSON line on stdout when the node is ready. The log goes to stderr.
    """
    if added:
        flags |= _FOUNDING_DEFAULTS
    configuration = configuration_of(config, flags)
    run = partial(_run_node_or_host, configuration, config, flags, attached, supervised, host_link)
    return _run_as_spare(Path(configuration.data), run) if configuration.spare and not attached else run()


def _run_as_spare(data: Path, run: Callable[[], int]) -> int:
    """Call `run`, and start this command again if the cluster has given up the spare."""
    from quorate.server.directory.given_up_spare import empty_if_given_up, may_wait_again  # noqa: PLC0415 - as below

    empty_if_given_up(data)
    code = run()
    if code == OK and may_wait_again(data):
        sys.stdout.flush()
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
    return code


def _run_node_or_host(
    configuration: NodeConfiguration,
    config: Path | None,
    flags: dict[str, Any],
    attached: bool,
    supervised: bool,
    host_link: tuple[int, int, int] | None,
) -> int:
    if host_link is not None or not has_workers(configuration):
        # These imports are late, so that a configuration error is reported without loading RocksDB.
        from quorate.server.cluster.returning_host import HostHasWorkers  # noqa: PLC0415
        from quorate.server.process import run_node  # noqa: PLC0415

        load = None if config is None else lambda: load_configuration(config, flags)
        try:
            return run_node(configuration, attached, supervised=supervised, load=load, host_link=host_link)
        except HostHasWorkers as host:
            if attached:
                raise
            host.prepare_directory(Path(configuration.data))
    from quorate.cli.nodes.host_supervisor import run_host  # noqa: PLC0415 - only for workers

    return run_host(configuration, config, flags)


def configuration_of(config: Path | None, flags: dict[str, Any]) -> NodeConfiguration:
    """Return the configuration from the file, the command line and the environment. Adds the secret to `flags`.

    Raises `StartupError`.
    """
    flags["http_hosts"] = list(flags.get("http_hosts") or ()) or None
    # The secret has no flag, because other users of the machine can read command lines.
    flags.setdefault("secret", os.environ.get("QUORATE_SECRET") or None)
    return load_configuration(config, flags)


@click.command(
    "doctor",
    epilog="\b\nExamples:\n  quorate doctor --config n4.toml\n"
    "  quorate doctor --name n4 --data /srv/n4 --cluster cluster.json --join 10.0.0.1:7601",
)
@json_option
def doctor_command(config: Path | None, as_json: bool, **flags: Any) -> int:
    """Check this host for a node that you will start on it, or that runs there.

    Pass the options of its `quorate start`. The command checks the software, open files, cores, memory, disk, ports,
    names, the other nodes and the clock. It starts nothing and changes nothing.

    Exits with 1 if there is a problem, and with 0 if there are only warnings.
    """
    from quorate.server.doctor import run_checks  # noqa: PLC0415 - `--help` loads no engine

    found = []
    for finding in run_checks(configuration_of(config, flags)):
        found.append(finding)
        if not as_json:
            _print_check(*finding)
    if as_json:
        click.echo(json.dumps([finding._asdict() for finding in found]))
    return ERROR if any(finding.state == "problem" for finding in found) else OK


def _print_check(check: str, state: str, text: str) -> None:
    text = printable(text)
    label = f"{state:8} {check:11} "
    if sys.stdout.isatty():
        indent = " " * len(label)
        text = click.wrap_text(text, shutil.get_terminal_size().columns, indent, indent).lstrip()
    click.echo(click.style(label[:8], _COLOURS_BY_STATE[state]) + label[8:] + text)


doctor_command.params += [option for option in start_command.params if not getattr(option, "hidden", False)]
