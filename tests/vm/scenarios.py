"""What `make vm` does with the hosts, and what must hold. Each scenario's journals stay in build/vm/runs/."""

import argparse
import pdb
import shutil
import time
import traceback
from functools import partial

import quorate
from tests.vm.cluster import CONFIGURATION, Cluster
from tests.vm.hosts import Container, Host, VirtualMachine, create_network, create_ssh_key, report
from tests.vm.images import FOLDER, wheel_installation
from tests.vm.load import Load
from tests.vm.manual import block

SCENARIOS = ("install", "upgrade", "workers", "spare")


def install(cluster: Cluster, minutes: float) -> None:
    """Take a new cluster through its first day."""
    cluster.start_services()
    cluster.operate(block("hosts", "quorate status"))
    cluster.h1.run(block("backup", "systemctl enable"))
    cluster.switch_to_tls()
    cluster.desk.run(block("hosts", "quorate doctor"))
    load = Load(partial(cluster.connect, only_h1=True), "carts")
    with load.running():
        renew_certificate(cluster)
        time.sleep(minutes * 60)
    check_no_crash(cluster)
    cluster.h1.reboot()
    cluster.wait_until_healthy()
    load.check_stored()
    back_up_by_timer(cluster.h1)
    cut_power_under_load(cluster)
    restore_to_new_cluster(cluster)
    load.check_stored()
    assert not load.errors, load.errors


def upgrade(cluster: Cluster) -> None:
    """Upgrade the last release under load. It runs with today's units, because the unit of 0.12 ended its node."""
    cluster.start_services()
    load = Load(cluster.connect, "carts")
    with load.running():
        load.wait_for_writes(20)
        cluster.operate("quorate backup /backups\n" + block("upgrades", "quorate status"))
        for host in cluster.hosts:
            assert quorate.__version__ in host.run(wheel_installation()).splitlines()[-1]
            host.run(block("hosts", "daemon-reload"))
            host.run(block("upgrades", "systemctl restart"))
            load.wait_for_writes(20)
        cluster.operate(block("upgrades", "level raise"))
        load.wait_for_writes(20)
    load.check_stored()
    assert not load.errors, load.errors


def workers(cluster: Cluster) -> None:
    """Under the shipped unit, a killed worker serves again within 15 s, and a reload adds another."""
    cluster.start_services(workers=2)
    load = Load(cluster.connect, "carts")
    with load.running():
        load.wait_for_writes(20)
        cluster.desk.run("kill -KILL $(head -1 /var/lib/quorate/h2.2/lock)")
        cluster.desk.run("time timeout 15 sh -c 'until curl -fs http://127.0.0.1:7502/readyz; do sleep 0.2; done'")
        cluster.desk.run(f"sed -i 's/^workers = 2/workers = 3/' {CONFIGURATION}; systemctl reload quorate")
        cluster.operate("until quorate members --workers | grep h2.3; do sleep 1; done; quorate join h2 --yes")
        cluster.desk.run("systemctl restart quorate; until curl -fs http://127.0.0.1:7500/readyz; do sleep 1; done")
    load.check_stored()
    cluster.h1.run(block("backup", "systemctl enable"))
    back_up_by_timer(cluster.h1)


def spare(cluster: Cluster) -> None:
    """Under the shipped unit, a spare waits across a reload and a reboot, and replaces a host, which stays down."""
    h4 = cluster.hosts.pop()
    try:
        cluster.start_services(workers=2)
    finally:
        cluster.hosts.append(h4)
    h4.run(block("hosts", "useradd"))
    cluster.desk.run(f"scp -p /etc/quorate/secrets {CONFIGURATION} h4:/etc/quorate/")
    h4.run(f"sed -i 's/^peers = /spare = true\\njoin = /' {CONFIGURATION}; systemctl enable --now quorate")
    waits = "until curl -s http://127.0.0.1:7500/readyz | grep 'as a spare'; do sleep 1; done"
    h4.run(f"{waits}; systemctl reload quorate; sleep 3; {waits}")
    h4.reboot()
    h4.run(waits)
    cluster.operate("quorate auto-replace 20s; quorate put carts alice full")
    cluster.h1.cut_power()
    cluster.wait_until_ready(h4)
    cluster.operate("until quorate status; do sleep 5; done; quorate auto-replace off")
    h4.run("systemctl restart quorate")
    cluster.wait_until_ready(h4)
    assert "full" in cluster.operate("quorate get carts alice --node h4:7400")
    cluster.h1.power_on()
    cluster.h1.wait_for_boot()
    cluster.h1.run("while systemctl -q is-active quorate; do sleep 1; done; journalctl -b -u quorate | grep -e --spare")


def renew_certificate(cluster: Cluster) -> None:
    cluster.issue_certificate(cluster.h1)
    served = "openssl s_client -connect h1:7401 2>/dev/null | openssl x509"
    cluster.desk.run(f"until cmp -s /root/ca/node.pem <({served}); do sleep 2; done")


def back_up_by_timer(host: Host) -> None:
    """Make the timer find that it has missed a night, and wait for its backup."""
    host.run(
        "systemctl is-active quorate-backup.timer; systemctl stop quorate-backup.timer\n"
        "touch -d '2 days ago' /var/lib/systemd/timers/stamp-quorate-backup.timer; systemctl start quorate-backup.timer"
    )
    show = "systemctl show quorate-backup.service --value --property"
    host.run(f"while [ $({show} ExecMainCode) = 0 ]; do sleep 5; done; journalctl -b -o cat -u quorate-backup")
    assert host.run(f"{show} ExecMainStatus").strip() == "0"


def cut_power_under_load(cluster: Cluster) -> None:
    """Only the virtual machine loses unsynced data. With n=1 and no fallbacks, no other copy can hide that."""
    cluster.operate("quorate bucket set single n=1 r=1 w=1 strict=true")
    cluster.wait_until_healthy()
    orders = Load(cluster.connect, "orders")
    single = Load(cluster.connect, "single")
    with orders.running(pause_s=0.01), single.running(pause_s=0.01):
        single.wait_for_writes(300)
        cluster.h1.run("echo text > /root/unsynced")  # The transcript shows whether the cut loses this file.
        for host in cluster.hosts:
            host.cut_power()
        report("the power is cut")
    cluster.power_on()
    cluster.h1.run("wc -c /root/unsynced || true")
    cluster.wait_until_healthy()
    orders.check_stored()
    single.check_stored()


def restore_to_new_cluster(cluster: Cluster) -> None:
    cluster.operate(block("backup", "rsync") + "quorate backup verify /restore")
    cluster.on_each("systemctl stop quorate; rm -r /var/lib/quorate")
    cluster.on_each("systemctl start quorate")
    cluster.wait_until_healthy()
    cluster.operate(block("restore", "--node h1:7400").replace("/backups", "/restore"))


def check_no_crash(cluster: Cluster) -> None:
    """systemd restarts a node that crashes, so only the journal shows it."""
    for host in cluster.hosts:
        journal = host.attempt("journalctl -u quorate").stdout
        assert "Started" in journal
        assert "Failed with result" not in journal and "Traceback" not in journal, f"see {host.root}.journal"


def run_scenario(name: str, options: argparse.Namespace) -> None:
    folder = FOLDER / "runs" / (f"{name}-containers" if options.containers else name)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    create_ssh_key(folder)
    image = FOLDER / ("previous" if name == "upgrade" else "current")
    kinds = [Container if options.containers else VirtualMachine, Container, Container]
    if name == "spare":
        kinds.append(Container)
    cluster = Cluster([kind(number, image, folder) for number, kind in enumerate(kinds, 1)])
    try:
        cluster.power_on()
        if name == "upgrade":
            upgrade(cluster)
        elif name == "workers":
            workers(cluster)
        elif name == "spare":
            spare(cluster)
        else:
            install(cluster, options.minutes)
        check_no_crash(cluster)
        report(f"{name}: passed")
    except Exception:
        if options.hold:
            traceback.print_exc()
            pdb.post_mortem()
        raise
    finally:
        for host in filter(Host.is_on, cluster.hosts):
            host.root.with_suffix(".journal").write_text(host.attempt("journalctl").stdout)
            host.cut_power()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=SCENARIOS, help="Run one scenario.")
    parser.add_argument("--minutes", type=float, default=10, help="Duration of the steady load.")
    parser.add_argument("--containers", action="store_true", help="Make h1 a container too, which is much faster.")
    parser.add_argument("--hold", action="store_true", help="After a failure, open a debugger while the hosts run.")
    options = parser.parse_args()
    create_network()
    for name in [options.only] if options.only else SCENARIOS:
        run_scenario(name, options)


if __name__ == "__main__":
    main()
