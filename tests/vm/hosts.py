"""Hosts that boot systemd, as virtual machines or containers, and take commands over SSH.

Host N is hN at 10.0.0.N, on a bridge in this process's network namespace, which has no other link.
"""

import abc
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from tests.vm.images import copy_tree, run

BRIDGE = "hosts"
WAIT_S = 900
"""The limit for a command or a boot. Under emulation, pip alone needs minutes."""
LINK_SETTINGS = "[Match]\nName=eth0 host0\n[Network]\nLinkLocalAddressing=no\n"
SSH_SETTINGS = """
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
BatchMode yes
KexAlgorithms curve25519-sha256
ServerAliveInterval 30
"""


def report(text: str) -> None:
    print(time.strftime("%T"), text, flush=True)


def wait_until(event: str, has_happened: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not has_happened():
        assert time.monotonic() < deadline, f"waited {WAIT_S} s until {event}"
        time.sleep(2)


def create_network() -> None:
    assert not subprocess.check_output(["ip", "route"]), "this needs a network namespace of its own: run `make vm`"
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:fe", "up", "type", "bridge")
    run("ip", "address", "add", "10.0.0.254/24", "dev", BRIDGE)
    run("ip", "tuntap", "add", "vm", "mode", "tap")
    run("ip", "link", "set", "vm", "master", BRIDGE, "up")


def create_ssh_key(folder: Path) -> None:
    (folder / "ssh").mkdir(mode=0o700)
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "ssh/id_ed25519")
    (folder / "ssh/id_ed25519.pub").rename(folder / "ssh/authorized_keys")
    (folder / "ssh/config").write_text(SSH_SETTINGS)


class Host(abc.ABC):
    def __init__(self, number: int, image: Path, folder: Path) -> None:
        self.name = f"h{number}"
        self.address = f"10.0.0.{number}"
        self.root = folder / self.name
        self.process: subprocess.Popen | None = None
        self._ssh = ["ssh", "-F", folder / "ssh/config", "-i", folder / "ssh/id_ed25519", f"root@{self.address}"]
        copy_tree(image, self.root)
        copy_tree(folder / "ssh", self.root / "root/.ssh")
        # Debian's installer maps a host's own name to 127.0.1.1.
        others = "".join(f"10.0.0.{other} h{other}\n" for other in (1, 2, 3, 4) if other != number)
        files = {
            "hostname": self.name,
            "hosts": f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n{others}",
            "resolv.conf": "",
            "machine-id": f"{number:032x}",
            "systemd/network/10-lan.network": f"{LINK_SETTINGS}Address={self.address}/24",
            "ssh/sshd_config.d/quick.conf": "UsePAM no",
        }
        for name, text in files.items():
            (self.root / "etc" / name).unlink(missing_ok=True)
            (self.root / "etc" / name).write_text(f"{text}\n")
        run("systemctl", "--quiet", f"--root={self.root}", "enable", "systemd-networkd")

    @abc.abstractmethod
    def boot_command(self) -> list[str | Path]:
        """A command that runs the host, and ends when it shuts down or reboots."""

    @abc.abstractmethod
    def cut_power(self) -> None: ...

    def power_on(self) -> None:
        with self.root.with_suffix(".console").open("ab") as log:
            self.process = subprocess.Popen(self.boot_command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def is_on(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def wait_for_boot(self) -> None:
        def accepts_ssh() -> bool:
            assert self.is_on(), f"{self.name} did not boot: see {self.root}.console"
            with socket.socket() as probe:
                return probe.connect_ex((self.address, 22)) == 0

        wait_until(f"{self.name} has booted", accepts_ssh)
        self.attempt("systemctl is-system-running --wait")

    def reboot(self) -> None:
        self.attempt("systemctl reboot")
        self.process.wait(WAIT_S)
        self.power_on()
        self.wait_for_boot()

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run `script` as root, in the clone of the repository."""
        command = [*self._ssh, f"set -eo pipefail; cd quorate; PATH=/opt/quorate/bin:$PATH\n{script}"]
        return subprocess.run(command, input="", capture_output=True, text=True, timeout=WAIT_S, check=False)

    def run(self, script: str) -> str:
        """Show and run `script`, which must succeed, and return its output."""
        report(f"{self.name}# {script.strip()}")
        done = self.attempt(script)
        print((done.stdout + done.stderr)[-3000:], end="", flush=True)
        assert done.returncode == 0, f"the command has failed on {self.name}, with exit code {done.returncode}"
        return done.stdout


class VirtualMachine(Host):
    """A host with its own kernel, on one emulated processor. A power cut loses what that kernel has not written."""

    def boot_command(self) -> list[str | Path]:
        disk = self.root.with_suffix(".disk")
        if not disk.exists():
            run("mke2fs", "-q", "-t", "ext4", "-E", "lazy_itable_init=0", "-d", self.root, disk, "16G")
        return [
            "qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-m", "2G", "-nodefaults", "-no-reboot",
            "-display", "none", "-serial", "stdio", "-device", "virtio-rng-pci",
            "-kernel", self.root / "vmlinuz", "-initrd", self.root / "virtio.img",
            "-append", "root=/dev/vda rw console=ttyS0 net.ifnames=0 mitigations=off no_timer_check panic=-1 quiet",
            "-drive", f"file={disk},format=raw,if=virtio",
            "-nic", "tap,ifname=vm,script=no,downscript=no,model=virtio-net-pci",
        ]  # fmt: skip

    def cut_power(self) -> None:
        self.process.kill()
        self.process.wait()


class Container(Host):
    """A host that shares this machine's kernel. A power cut only kills its processes."""

    def boot_command(self) -> list[str | Path]:
        # Each systemd needs a control group of its own, and this machine may have no systemd to create one.
        for group in self._control_groups():
            group.mkdir(exist_ok=True)
        enter = "".join(f"echo $$ > '{group}/cgroup.procs'; " for group in self._control_groups())
        return [
            "sh", "-ec", f'{enter}exec "$@"', "sh",
            "systemd-nspawn", "--boot", "--directory", self.root, "--register=no", "--keep-unit",
            f"--network-bridge={BRIDGE}", "--resolv-conf=off", "--link-journal=no", "--console=read-only",
        ]  # fmt: skip

    def cut_power(self) -> None:
        for init in subprocess.check_output(["ps", "-o", "pid=", "--ppid", str(self.process.pid)]).split():
            os.kill(int(init), signal.SIGKILL)
        self.process.wait(WAIT_S)
        for group in self._control_groups():
            for folder, _, _ in os.walk(group, topdown=False):
                Path(folder).rmdir()

    def _control_groups(self) -> list[Path]:
        """The host's group below this process's own, in each hierarchy that systemd tracks processes with."""
        own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        top = Path("/sys/fs/cgroup")
        mounts = (
            {"": top} if (top / "cgroup.procs").exists() else {"": top / "unified", "name=systemd": top / "systemd"}
        )
        name = f"quorate-{self.root.parent.name}-{self.name}"
        return [mount / own[hierarchy].lstrip("/") / name for hierarchy, mount in mounts.items() if mount.exists()]
