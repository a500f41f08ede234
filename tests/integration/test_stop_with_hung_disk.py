"""A node that is asked to stop exits even if its disk hangs."""

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.support import disks
from tests.support.processes.cluster import free_base_port
from tests.support.processes.hosts import ServiceHost

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.needs("cc"),
    pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD"),
]

IMPATIENT_QUORATE = (
    "from quorate.cli.main import main; from quorate.server import process; process.CLOSE_TIMEOUT_S = 1; main()"
)


@pytest.mark.every_case
@pytest.mark.parametrize("is_syncing", [False, True])
def test_a_node_exits_with_an_error_if_its_store_cannot_close(tmp_path, is_syncing):
    library, hang = tmp_path / "hanging_syncs.so", tmp_path / "hang"
    source = Path(disks.__file__).with_name("hanging_syncs.c")
    subprocess.run(["cc", "-shared", "-fPIC", source, "-o", library], check=True)
    environment = [f"LD_PRELOAD={library}", f"HANG_FILE={hang}", f"LOOP_SYNC_FILE={tmp_path / 'loop_sync'}"]
    with closing(ServiceHost(tmp_path, "h1", free_base_port(), workers=1, request_timeout_ms=1_000)) as host:
        host.process.command[:1] = ["env", *environment, sys.executable, "-c", IMPATIENT_QUORATE]
        host.process.start()
        host.wait_ready()
        hang.touch()
        try:
            if is_syncing:
                with pytest.raises(Exception, match="UNKNOWN"):
                    host.redis().set("k", "v")
            assert host.process.terminate() == 1
        finally:
            hang.unlink()
        assert "not closed cleanly" in host.process.log()
