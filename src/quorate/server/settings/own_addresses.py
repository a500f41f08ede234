"""Derives the addresses that are not configured, for a node started with `--peers` or `--join`.

All hosts get the same `--peers` list, so each node must find its own entry: the one that `peer_advertise` names, or the
one whose host is an address or name of this machine. An address is local if the kernel would reach it from that same
address.

The node advertises its entry, and the entry's host to clients. It listens there if the host is an address, and on all
interfaces if it is a name. A new node with `--join` uses the address from which it reaches the first listed member.
But it gives clients its host name, as founders do, if its certificate needs that, or if `--join` lists names.

The standard library cannot list a machine's interfaces. Trying to bind the address would not work either, because hosts
with `net.ipv4.ip_nonlocal_bind` can bind any address.
"""

import ipaddress
import socket

from msgspec.structs import replace

from quorate.base.errors import StartupError
from quorate.net.address import join_address
from quorate.server.addresses import is_loopback, is_wildcard, parse_address
from quorate.server.certificate_files import read_certificate
from quorate.server.configuration import NodeConfiguration

CLIENT_PORT = 7401
PEER_PORT = 7601
_MEMBERS_RESOLVED_MAX = 2
"""Enough to include another host than this one. Each lookup can take seconds while a name server is down."""


def with_derived_addresses(configuration: NodeConfiguration, is_new: bool) -> NodeConfiguration:
    """Return `configuration` with the addresses that follow from this machine's entry in `peers`, or from `join`.

    Raises `StartupError` unless exactly one entry is this machine. An existing member keeps its last addresses instead
    of failing: it may have joined after the list was written, or names may not resolve yet.
    """
    if not configuration.peers:
        return _with_interface_to_members(configuration) if is_new and configuration.join else configuration
    try:
        entry = own_peers_entry(configuration)
    except StartupError:
        if is_new:
            raise
        return configuration
    host, port = parse_address(entry, "peers")
    interface = _listen_host(host, configuration.peers)
    return replace(_with_default_listen(configuration, interface, port, host), peer_advertise=entry)


def _with_interface_to_members(configuration: NodeConfiguration) -> NodeConfiguration:
    """Return `configuration` with the local address that reaches the members as its default listen address."""
    hosts = [address for peer in configuration.join for address in _resolve_host(parse_address(peer, "join")[0])]
    own = next(filter(None, map(_source_address, hosts)), "")
    if not own or is_loopback(own):
        return configuration
    by_address = _with_default_listen(configuration, own, PEER_PORT, own)
    name = _name_for_clients(configuration, own)
    if not name:
        return by_address
    by_name = _with_default_listen(configuration, _listen_host(name, configuration.join), PEER_PORT, name)
    # Members check no names, and may not resolve that of a new host.
    return replace(by_name, peer_listen=by_address.peer_listen, peer_advertise=by_address.peer_advertise)


def _name_for_clients(configuration: NodeConfiguration, address: str) -> str:
    """Return the name that a joining node at `address` should advertise to clients, or "" to advertise the address.

    With `--join h1.example.com:7601`, the host h4 tries h4.example.com, h4, and the names in its certificate.
    """
    hostname = socket.gethostname()
    members = [host for entry in configuration.join if _is_name(host := parse_address(entry, "join")[0])]
    names = [hostname.partition(".")[0] + "".join(host.partition(".")[1:]) for host in members] + [hostname]
    if configuration.tls_certificate:
        certificate = read_certificate(configuration)
        names += [name.replace("*", hostname.partition(".")[0]) for name in certificate.names]
        names = [name for name in names if _is_name(name) and certificate.is_valid_for(name)]
        if not certificate.is_valid_for(address):
            # Only a name can work, even if it resolves to loopback here, as a host's own name does on Debian.
            return _first_name_of(address, names) or next(filter(_is_own_host, names), "")
    return _first_name_of(address, names) if members else ""


def _first_name_of(address: str, names: list[str]) -> str:
    return next((name for name in dict.fromkeys(names) if address in _resolve_host(name)), "")


def client_listen_for(advertised: str, configuration: NodeConfiguration) -> str:
    """Return where a member without `client_listen` listens, given the address that it advertises to clients.

    A name that was derived at the first start means all interfaces again, and so does one that leads to loopback here.
    """
    host, port = parse_address(advertised, "client_advertise")
    others = configuration.join or configuration.peers
    if _is_name(host) and (others or any(map(is_loopback, _resolve_host(host)))):
        return join_address(_listen_host(host, others), port)
    return advertised


def _with_default_listen(
    configuration: NodeConfiguration, interface: str, peer_port: int, host: str
) -> NodeConfiguration:
    """Return `configuration` with `interface` as its default listen address. If the node listens on all interfaces, it
    advertises `host`."""
    listen = {
        "peer": configuration.peer_listen or join_address(interface, peer_port),
        "client": configuration.client_listen or join_address(interface, CLIENT_PORT),
        "http": configuration.http_listen,
    }
    settings = {f"{what}_listen": text for what, text in listen.items()}
    for what, text in listen.items():
        if text and not getattr(configuration, f"{what}_advertise"):
            listen_on, listen_port = parse_address(text, f"{what}_listen")
            if is_wildcard(listen_on):
                settings[f"{what}_advertise"] = join_address(host, listen_port)
    return replace(configuration, **settings)


def own_peers_entry(configuration: NodeConfiguration) -> str:
    """The entry of `peers` that is this machine; raises `StartupError`."""
    entries = configuration.peers
    listed = ", ".join(entries)
    if configuration.peer_advertise:
        if configuration.peer_advertise not in entries:
            raise StartupError(
                f"--peers does not include this node's --peer-advertise address {configuration.peer_advertise}: "
                f"{listed}"
            )
        return configuration.peer_advertise
    found = [entry for entry in entries if _is_own_entry(entry, configuration.peer_listen)]
    if len(found) > 1:
        raise StartupError(
            f"several entries of --peers are this machine: {', '.join(found)}. Choose this node's entry with "
            "--peer-listen or --peer-advertise"
        )
    if not found:
        raise StartupError(
            f"no entry of --peers is an address or a name of this machine ({socket.gethostname()}): {listed}. Add it, "
            "or choose an entry with --peer-advertise. To join a running cluster as a new node, use --join"
        )
    return found[0]


def _is_own_entry(entry: str, peer_listen: str) -> bool:
    host, port = parse_address(entry, "peers")
    addresses = _resolve_host(host)
    if peer_listen:
        listen_host, listen_port = parse_address(peer_listen, "peer_listen")
        if listen_port != port:
            return False
        if not is_wildcard(listen_host):
            return listen_host == host or any(address in _resolve_host(listen_host) for address in addresses)
    return _is_own_host(host)


def _is_own_host(host: str) -> bool:
    return is_this_machine(host) or host.partition(".")[0] == socket.gethostname().partition(".")[0]


def is_this_machine(host: str) -> bool:
    return any(map(_is_own_ip_address, _resolve_host(host)))


def _resolve_host(host: str) -> list[str]:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError:
        return []
    return [str(address[0]) for *_, address in found]


def _is_own_ip_address(address: str) -> bool:
    return is_loopback(address) or _source_address(address) == address


def _source_address(address: str) -> str:
    """Return the local IP address from which this machine would reach `address`, or "" if there is no route."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((address, 9))  # Connecting a UDP socket only chooses a route, and sends nothing.
        except OSError:
            return ""
        return str(probe.getsockname()[0])


def _is_name(host: str) -> bool:
    """True if `host` is a name that other machines could use."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return "localhost" not in host.split(".")
    return False


def _listen_host(host: str, members: list[str]) -> str:
    """Return the interface on which to listen as `host`: `host` if it is an own IP address, or else all interfaces.

    Those include IPv6 only if `host` or a member has such an address, because a firewall may cover only IPv4.
    """
    if host == "localhost":
        return host
    try:
        ipaddress.ip_address(host)
    except ValueError:
        hosts = [host, *(parse_address(entry)[0] for entry in members[:_MEMBERS_RESOLVED_MAX])]
        return "::" if any(":" in address for one in hosts for address in _resolve_host(one)) else "0.0.0.0"
    return host if _is_own_ip_address(host) else "::" if ":" in host else "0.0.0.0"
