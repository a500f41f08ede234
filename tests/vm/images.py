"""Builds the hosts' file systems in build/vm. This is the only part of `make vm` that uses the network.

    debian/     a minimal system with a kernel and Python, built once
    previous/   debian/ with the last release, installed from its sources
    current/    debian/ with this checkout, installed from a wheel
    clone/      what a host needs of this checkout: deploy/, requirements/ and the wheel in dist/

The manual's pip commands run here, in a chroot without a network, because they take minutes under emulation.
"""

import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from quorate._compiled import COMPILED
from tests.releases.installed import PREVIOUS, git
from tests.support.project.documents import ROOT
from tests.vm.manual import block

FOLDER = ROOT / "build" / "vm"
DEBIAN = FOLDER / "debian"
CLONE = FOLDER / "clone"
PACKAGES = "systemd-sysv,udev,dbus,linux-image-cloud-amd64,tiny-initramfs,openssh-server,openssl,curl,rsync,sudo"
INSTALL_PYTHON, ADD_PYTHON_TO_PATH = block("hosts", "micromamba").splitlines()
INSTALLATION = f"{ADD_PYTHON_TO_PATH}\n{block('hosts', 'pip install .')}"
PACKAGE_BY_PROGRAM = {
    "mmdebstrap": "mmdebstrap",
    "qemu-system-x86_64": "qemu-system-x86",
    "systemd-nspawn": "systemd-container",
    "ssh": "openssh-client",
    "ip": "iproute2",
    "mke2fs": "e2fsprogs",
}
PIP = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]


def run(*command: str | Path, **options) -> None:
    subprocess.run(command, check=True, **options)


def copy_tree(source: Path, target: Path) -> None:
    """Replace `target` by a copy of `source`, with its owners and device files."""
    shutil.rmtree(target, ignore_errors=True)
    run("cp", "--archive", "--reflink=auto", source, target)


def build_once(root: Path, inputs: str, build: Callable[[Path], None]) -> None:
    """Build `root`, unless it was built from the same `inputs`."""
    stamp = root.with_suffix(".built")
    digest = hashlib.sha256(inputs.encode()).hexdigest()
    if not stamp.exists() or stamp.read_text() != digest:
        stamp.unlink(missing_ok=True)
        shutil.rmtree(root, ignore_errors=True)
        build(root)
        stamp.write_text(digest)


def build_debian(root: Path) -> None:
    run("mmdebstrap", "--variant=apt", "--dpkgopt=force-unsafe-io", f"--include={PACKAGES}", "bookworm", root)
    command = INSTALL_PYTHON.split()
    at = command.index("--prefix") + 1
    run(*command[:at], f"{root}{command[at]}", "--relocate-prefix", *command[at:], "--always-copy", "--quiet")
    run_inside(
        root, "/", "mktirfs -o /virtio.img -m no -M no --include-modules=virtio_pci,virtio_blk $(ls /lib/modules)"
    )


def build_clone() -> None:
    shutil.rmtree(CLONE, ignore_errors=True)
    for name in ("deploy", "requirements"):
        shutil.copytree(ROOT / name, CLONE / name)
    environment = {**os.environ, "QUORATE_COMPILE": "1" if COMPILED else "0"}
    run(*PIP, "wheel", "--no-build-isolation", "--no-deps", "--wheel-dir", CLONE / "dist", ROOT, env=environment)


def download_packages(folder: Path) -> None:
    """Download what both versions need. On the hosts, this folder takes the place of the package index."""
    folder.mkdir()
    (folder / "previous.txt").write_bytes(git("show", f"{PREVIOUS.commit}:requirements/runtime.txt"))
    download = [*PIP, "download", "--no-deps", "--only-binary=:all:", "--dest", folder]
    run(*download, "setuptools")
    lock_files = {file.read_text(): file for file in (folder / "previous.txt", ROOT / "requirements/runtime.txt")}
    for file in lock_files.values():
        run(*download, "-r", file)


def copy_debian(root: Path) -> None:
    copy_tree(DEBIAN, root)
    copy_tree(FOLDER / "packages", root / "srv/packages")
    (root / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /srv/packages\n")


def run_inside(root: Path, folder: str, script: str) -> None:
    run(
        "unshare",
        "--net",
        "chroot",
        root,
        "env",
        "-i",
        "PATH=/usr/bin:/usr/sbin",
        "bash",
        "-exc",
        f"cd {folder}\n{script}",
    )


def build_previous(root: Path) -> None:
    copy_debian(root)
    (root / "root/previous").mkdir()
    run("tar", "-x", "-C", root / "root/previous", input=git("archive", PREVIOUS.commit))
    run_inside(root, "/root/previous", INSTALLATION)


def wheel_installation() -> str:
    """The manual's installation, with its command for a wheel."""
    return INSTALLATION.replace("/opt/quorate/bin/pip install .\n", block("hosts", "--find-links"))


def main() -> None:
    missing = [package for program, package in PACKAGE_BY_PROGRAM.items() if not shutil.which(program)]
    if missing or not shutil.which("micromamba") or os.geteuid():
        packages = " ".join(PACKAGE_BY_PROGRAM.values())
        sys.exit(f"make vm needs root on Linux for x86-64, micromamba, and: apt install {packages}")
    FOLDER.mkdir(parents=True, exist_ok=True)
    locked = PREVIOUS.commit + (ROOT / "requirements/runtime.txt").read_text()
    build_once(FOLDER / "packages", locked, download_packages)
    build_clone()
    system = PACKAGES + INSTALL_PYTHON
    build_once(DEBIAN, system, build_debian)
    build_once(FOLDER / "current", system + locked, copy_debian)
    copy_tree(CLONE, FOLDER / "current/root/quorate")
    run_inside(FOLDER / "current", "/root/quorate", wheel_installation())
    build_once(FOLDER / "previous", system + locked + INSTALLATION, build_previous)
    copy_tree(CLONE, FOLDER / "previous/root/quorate")


if __name__ == "__main__":
    main()
