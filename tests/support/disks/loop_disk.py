"""A real file system whose power a test can cut. It needs root."""

import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.project.programs import require_programs

_IMAGE_BYTES = 16 << 30
"""The image is sparse. It is this large because RocksDB reserves space for each log."""
_EXT4_IOC_SHUTDOWN = 0x8004587D
_WITHOUT_LOG_FLUSH = 2


class LoopDisk:
    """An ext4 file system on a loop device, mounted at `path`."""

    def __init__(self, image: Path, path: Path) -> None:
        self.path = path
        self._image = image

    def mount(self) -> bool:
        """Mount the image. The journal is committed only on request, so the kernel saves nothing by chance."""
        # `mount -o loop` would reuse the last device, whose dead file system another mount namespace may still hold.
        attached = subprocess.run(["losetup", "--find", "--show", self._image], check=False, capture_output=True)
        if attached.returncode:
            return False
        device = attached.stdout.decode().strip()
        mounted = subprocess.run(["mount", "-o", "commit=600", device, self.path], check=False, capture_output=True)
        subprocess.run(["losetup", "--detach", device], check=True)  # Takes effect once it is unmounted.
        return mounted.returncode == 0

    def cut_power(self) -> None:
        """Discard everything that is not synced, and mount the disk again. Its users must have ended."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", _WITHOUT_LOG_FLUSH))
        finally:
            os.close(descriptor)
        subprocess.run(["umount", self.path], check=True)
        assert self.mount(), "the file system recovers from its journal"


@contextmanager
def loop_disk(folder: Path) -> Iterator[LoopDisk]:
    """Yield an empty disk within `folder`, or skip the running test if none can be mounted."""
    if os.geteuid() != 0:
        pytest.skip("needs root, to mount a file system")
    require_programs("mkfs.ext4")
    image = folder / "disk.img"
    with image.open("wb") as file:
        file.truncate(_IMAGE_BYTES)
    subprocess.run(["mkfs.ext4", "-q", "-N", "8192", "-J", "size=8", image], check=True)
    disk = LoopDisk(image, folder / "disk")
    disk.path.mkdir()
    try:
        if not disk.mount():
            pytest.skip("no loop device can be mounted here")
        yield disk
    finally:
        subprocess.run(["umount", "-l", disk.path], check=False, capture_output=True)
        image.unlink()
