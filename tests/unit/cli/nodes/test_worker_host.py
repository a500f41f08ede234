"""The options with which a host starts its workers, and the invalid ones that it refuses before starting any."""

import shutil
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.base.errors import StartupError
from quorate.base.limits import WORKERS_MAX
from quorate.cli.nodes.local_cluster import plan_cluster
from quorate.cli.nodes.start import start_command
from quorate.cli.nodes.worker_host import WorkerHost
from quorate.server.cluster.cluster_file import mark_served, read_cluster_file, write_cluster_file
from quorate.server.cluster.identity import determine_identity, write_identity
from quorate.server.configuration import NodeConfiguration, load_configuration
from quorate.server.directory.data_directory import Candidate, DataDirectory, Retirement
from quorate.server.settings.worker_count import has_workers
from tests.support.processes.cluster import plan_on_free_ports
from tests.support.processes.free_ports import free_ports

JOIN_ADDRESS = "127.0.0.1:7601"


@pytest.fixture
def made() -> Iterator[list[WorkerHost]]:
    """Collects the hosts that a test creates, and closes their directories afterwards."""
    hosts: list[WorkerHost] = []
    yield hosts
    for host in hosts:
        host.directory.close()


def listen_addresses() -> dict[str, str]:
    """Return the three listen addresses, each followed by ports that are probably free for further workers."""
    ports = free_ports(30)
    return {"client_listen": f"127.0.0.1:{ports[0]}", "http_listen": f"127.0.0.1:{ports[10]}",
            "peer_listen": f"127.0.0.1:{ports[20]}"}  # fmt: skip


def host_in(path: Path, made: list[WorkerHost], **flags: Any) -> WorkerHost:
    """Prepare a host as `quorate start` does with these flags, after releasing the directory."""
    for host in made:
        host.directory.close()
    configuration = load_configuration(None, {"data": str(path), **flags})
    made.append(WorkerHost(DataDirectory.open(path), configuration, None, flags))
    made[-1].prepare()
    return made[-1]


def worker_options(host: WorkerHost, index: int) -> dict[str, str]:
    found = [word for word in host.options(index) if word != "--added"]
    return dict(zip(found[::2], found[1::2], strict=True))


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


def become_member(host: WorkerHost, index: int) -> None:
    """Make the worker a member, as it does itself when it starts."""
    given = worker_options(host, index)
    directory = DataDirectory.open(Path(given["--data"]))
    configuration = NodeConfiguration(name=given["--name"], cluster=given["--cluster"])
    write_identity(determine_identity(configuration, directory), directory)
    directory.close()


def test_a_new_host_creates_a_cluster_from_its_workers(tmp_path: Path, made: list[WorkerHost]) -> None:
    flags = {"name": "n4", "workers": 3, "host": "box", "zone": "z", "weight": 2, **listen_addresses()}
    with pytest.raises(StartupError, match="holds no node"):
        host_in(tmp_path, made, **flags)
    assert [entry.name for entry in tmp_path.iterdir()] == ["lock"]
    host = host_in(tmp_path, made, **flags, new_cluster=True)
    cluster = read_cluster_file(tmp_path / "cluster.json")
    assert cluster is not None
    assert [(one.number, one.name, one.host, one.zone, one.weight) for one in cluster.ring.members] == [
        (i, f"n4.{i}", "box", "z", 2) for i in (1, 2, 3)
    ]
    for kind in ("client", "http", "peer"):
        first = port_of(flags[f"{kind}_listen"])
        assert [port_of(getattr(one, f"{kind}_address")) for one in cluster.ring.members] == [
            first,
            first + 1,
            first + 2,
        ]
        assert port_of(worker_options(host, 3)[f"--{kind}-listen"]) == first + 2
    assert "--new-cluster" not in host.options(3), "it is made already"
    third = worker_options(host, 3)
    assert (third["--name"], third["--data"]) == ("n4.3", str(tmp_path / "n4.3"))
    assert (third["--cluster"], third["--workers"]) == (str(tmp_path / "cluster.json"), "1")
    assert [spec.name for spec in host.specs()] == ["n4.1", "n4.2", "n4.3"]


def test_a_host_restarts_with_its_existing_workers(tmp_path: Path, made: list[WorkerHost]) -> None:
    first = host_in(tmp_path, made, name="n4", workers=2, new_cluster=True, **listen_addresses())
    cluster = read_cluster_file(tmp_path / "cluster.json")
    become_member(first, 1)
    assert has_workers(NodeConfiguration(data=str(tmp_path)))
    again = host_in(tmp_path, made)
    assert (again.name, again.workers) == ("n4", 2)
    assert read_cluster_file(tmp_path / "cluster.json") == cluster, "and not made anew"
    assert "--client-listen" not in worker_options(again, 2), "it is where its cluster says"
    assert host_in(tmp_path, made, workers="auto").workers == 2
    with pytest.raises(StartupError, match="belongs to the workers of n4, not to those of n5"):
        host_in(tmp_path, made, name="n5")
    mark_served(tmp_path / "cluster.json")
    with pytest.raises(StartupError, match="already belongs to a cluster: remove --new-cluster"):
        host_in(tmp_path, made, new_cluster=True)


def test_starting_a_host_can_be_repeated_if_it_died_before_creating_the_cluster(
    tmp_path: Path, made: list[WorkerHost]
) -> None:
    host_in(tmp_path, made, workers=2, new_cluster=True, **listen_addresses())
    host_in(tmp_path, made, new_cluster=True)
    (tmp_path / "cluster.json").unlink()
    host_in(tmp_path, made, new_cluster=True, **listen_addresses())
    assert read_cluster_file(tmp_path / "cluster.json") is not None


def test_each_joining_worker_is_a_new_node_with_its_own_ports(tmp_path: Path, made: list[WorkerHost]) -> None:
    flags = {"name": "n4", "workers": 2, "join": JOIN_ADDRESS, "secret": "s" * 16, "zone": "z", **listen_addresses()}
    host = host_in(tmp_path, made, **flags)
    assert not (tmp_path / "cluster.json").exists()
    first, second = worker_options(host, 1), worker_options(host, 2)
    assert first["--join"] == second["--join"] == JOIN_ADDRESS
    assert first["--zone"] == "z" and "--secret" not in first, "others see command lines"
    assert first["--client-listen"] == flags["client_listen"]
    assert port_of(second["--client-listen"]) == port_of(flags["client_listen"]) + 1
    del flags["client_listen"], flags["http_listen"], flags["peer_listen"]
    again = worker_options(host_in(tmp_path, made, **flags), 2)
    assert (again["--client-listen"], again["--http-listen"], again["--peer-listen"]) == (
        "127.0.0.1:7402", "127.0.0.1:7502", "127.0.0.1:7602"
    )  # fmt: skip


def test_workers_create_a_cluster_together_with_the_workers_of_other_hosts(
    tmp_path: Path, made: list[WorkerHost]
) -> None:
    """Each worker's `--peers` lists the workers of all hosts, including itself."""
    here = listen_addresses()
    flags = {"workers": 2, "secret": "s" * 16, "peers": f"{here['peer_listen']},192.0.2.77:7601", **here}
    host = host_in(tmp_path, made, **flags)
    assert host.name == socket.gethostname()
    first, second = worker_options(host, 1), worker_options(host, 2)
    own = port_of(here["peer_listen"])
    assert first["--peers"] == second["--peers"]
    assert first["--peers"] == f"127.0.0.1:{own},127.0.0.1:{own + 1},192.0.2.77:7601,192.0.2.77:7602"
    assert second["--peer-advertise"] == second["--peer-listen"] == f"127.0.0.1:{own + 1}"
    assert port_of(second["--client-listen"]) == port_of(here["client_listen"]) + 1


def test_a_worker_whose_directory_is_lost_returns_as_the_same_member(tmp_path: Path, made: list[WorkerHost]) -> None:
    """The worker neither creates its own cluster nor asks to join as a new node, whatever the flags are."""
    flags = {"name": "n4", "workers": 2, **listen_addresses()}
    host = host_in(tmp_path, made, **flags, new_cluster=True)
    for index in (1, 2):
        become_member(host, index)
    (tmp_path / "cluster.json").unlink()
    shutil.rmtree(tmp_path / "n4.2")
    again = worker_options(host_in(tmp_path, made, **flags, join=JOIN_ADDRESS), 2)
    assert (again["--cluster"], again["--join"]) == (str(tmp_path / "n4.1" / "cluster.json"), "")


def test_a_worker_whose_directory_is_lost_starts_from_the_newest_cluster_file(
    tmp_path: Path, made: list[WorkerHost]
) -> None:
    """The host's own cluster file may be outdated: it still has the old secrets after a rotation."""
    flags = {"name": "n4", "workers": 2, **listen_addresses()}
    become_member(host_in(tmp_path, made, **flags, new_cluster=True), 1)
    sibling = tmp_path / "n4.1" / "cluster.json"
    cluster = read_cluster_file(sibling)
    write_cluster_file(sibling, replace(cluster, ring=replace(cluster.ring, version=3)))
    assert worker_options(host_in(tmp_path, made, **flags), 2)["--cluster"] == str(sibling)


def test_a_worker_that_is_not_a_member_yet_refuses_to_start_without_the_join_option(
    tmp_path: Path, made: list[WorkerHost]
) -> None:
    flags = {"name": "n4", "workers": 2, "join": JOIN_ADDRESS, "secret": "s" * 16, **listen_addresses()}
    host_in(tmp_path, made, **flags)
    waiting = DataDirectory.open(tmp_path / "n4.1")
    waiting.save_candidate(Candidate("a" * 32, "n4.1"))
    waiting.close()
    with pytest.raises(StartupError, match=r"n4\.2 is not a member yet, but .* Add --join"):
        host_in(tmp_path, made).specs()


def test_an_added_worker_joins_with_the_labels_and_next_ports_of_its_host(tmp_path, made) -> None:
    listen = listen_addresses()
    become_member(host_in(tmp_path, made, workers=2, new_cluster=True, host="box", zone="z", **listen), 2)
    host = host_in(tmp_path, made, workers=3, host="renamed")
    added = worker_options(host, 3)
    assert (added["--host"], added["--zone"]) == ("box", "z")
    assert listen["peer_listen"] in added["--join"].split(",")
    assert port_of(added["--client-listen"]) == port_of(listen["client_listen"]) + 2
    assert [host.needs_join(index) for index in host.indexes()] == [False, False, True]


def test_a_worker_that_the_given_cluster_file_lacks_asks_to_join_at_its_first_start(tmp_path, made) -> None:
    listen = listen_addresses()
    host_in(tmp_path / "lost", made, workers=2, host="box", **listen)
    host = host_in(tmp_path / "new", made, name="n1", workers=3, cluster=str(tmp_path / "lost" / "cluster.json"))
    assert "--join" not in worker_options(host, 2)
    added = worker_options(host, 3)
    assert added["--host"] == "box" and listen["peer_listen"] in added["--join"].split(",")
    assert port_of(added["--client-listen"]) == port_of(listen["client_listen"]) + 2


def test_a_host_does_not_grow_onto_a_port_that_is_in_use(tmp_path, made) -> None:
    listen = listen_addresses()
    become_member(host_in(tmp_path, made, workers=2, new_cluster=True, **listen), 1)
    with socket.create_server(("127.0.0.1", port_of(listen["http_listen"]) + 2)), pytest.raises(StartupError):
        host_in(tmp_path, made, workers=3)
    assert host_in(tmp_path, made).workers == 2


def test_a_lower_number_keeps_members_and_only_a_higher_one_replaces_a_retired_worker(tmp_path, made) -> None:
    host = host_in(tmp_path, made, workers=3, new_cluster=True, **listen_addresses())
    for index in (1, 2, 3):
        become_member(host, index)
    DataDirectory.open_read_only(tmp_path / "n1.3")[0].retire(Retirement("n1.3", "has left", "today"))
    assert host_in(tmp_path, made, workers=3).is_retired(3)
    assert host_in(tmp_path, made, workers=1).indexes() == [1, 2]
    assert not host_in(tmp_path, made, workers=3).is_retired(3)
    assert (tmp_path / "n1.2" / "identity.json").exists()


def test_an_automatic_restart_does_not_repeat_the_options_for_one_start(tmp_path, made) -> None:
    once = {"--restored", "--accept-partial-transactions"}
    flags = {"restored": True, "accept_partial_transactions": True, **listen_addresses()}
    host = host_in(tmp_path, made, workers=2, new_cluster=True, **flags)
    host.served.add(1)
    assert once.isdisjoint(host.options(1))
    assert once.issubset(host.options(2))


def test_directories_of_other_hosts_or_nodes_are_refused(tmp_path: Path, made: list[WorkerHost]) -> None:
    plan = plan_on_free_ports(tmp_path / "up", nodes=1, partitions=16)
    with pytest.raises(StartupError, match=r"holds a whole cluster .* `quorate up` starts it"):
        host_in(tmp_path / "up", made, workers=2)
    node = DataDirectory.open(tmp_path / "node")
    write_identity(determine_identity(NodeConfiguration(name="n1", cluster=str(plan.cluster_path)), node), node)
    node.close()
    node.reassign(replace(node.identity(), feature_level=12))
    with pytest.raises(StartupError, match="after its migration"):
        host_in(tmp_path / "node", made, workers=2)
    host_in(tmp_path / "host", made, workers=2, new_cluster=True, **listen_addresses())
    with pytest.raises(StartupError, match="holds the workers of one host; start them with: quorate start --data"):
        plan_cluster(tmp_path / "host")
    with pytest.raises(StartupError, match="is in use by process"):
        DataDirectory.open(tmp_path / "host", lock_wait_ms=0)


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"client_listen": "127.0.0.1:18001", "peer_listen": "127.0.0.1:18003", "workers": 4},
         "peer_listen and client_listen would both use 127.0.0.1:18003: 4 workers .* at least 4 apart"),
        ({"client_listen": "127.0.0.1:65535", "workers": 2}, "worker 2 would need port 65536, above 65535"),
        ({"cluster": "cluster.json", "workers": 2}, "Add --name"),
        ({"shared_client_listen": "0.0.0.0:18000", "workers": 2}, "without a password"),
        ({"shared_http_listen": "127.0.0.1:18002", "http_listen": "127.0.0.1:18001", "workers": 2}, "would both use"),
        ({"workers": "all"}, "'all'.*workers"),
        ({"name": "a/b", "workers": 2}, "is not a valid host name"),
        ({"name": "n" * 63, "workers": 2}, "is not a valid host name"),
        ({"workers": WORKERS_MAX + 1}, "workers must be from 1 to 64; got 65"),
    ],
)  # fmt: skip
def test_invalid_options_are_refused_before_anything_is_created(
    tmp_path: Path, made: list[WorkerHost], flags: dict[str, Any], words: str
) -> None:
    with pytest.raises(StartupError, match=words):
        host_in(tmp_path, made, **{**listen_addresses(), **flags})
    assert {entry.name for entry in tmp_path.iterdir()} <= {"lock"}


def test_a_host_refuses_clear_text_at_its_stored_address_before_it_changes_anything(
    tmp_path: Path, made: list[WorkerHost]
) -> None:
    first = NodeConfiguration(new_cluster=True, client_listen="192.0.2.1:7401", password="p", allow_clear_text=True)
    with closing(DataDirectory.open(tmp_path)) as directory:
        write_identity(determine_identity(first, directory), directory)
    before = sorted(tmp_path.iterdir())
    with pytest.raises(StartupError, match="without TLS"):
        host_in(tmp_path, made, workers=2)
    assert sorted(tmp_path.iterdir()) == before


@pytest.mark.parametrize("is_allowed", [True, False])
def test_workers_inherit_whether_clear_text_is_allowed(tmp_path: Path, made: list[WorkerHost], is_allowed) -> None:
    host = host_in(tmp_path, made, workers=2, new_cluster=True, allow_clear_text=is_allowed, **listen_addresses())
    assert bool(start_command.make_context("start", host.options(2)).params["allow_clear_text"]) is is_allowed
