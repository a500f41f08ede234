"""Without a key, no node starts a backup if another node's disk has encrypted ones."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.connections.link import Cluster
from quorate.cli.main import run
from quorate.cli.recovery import backup
from quorate.interface.calls.backups import CheckEncrypted, Encryption


@pytest.mark.extended
def test_a_new_host_writes_no_plaintext_beside_another_hosts_encrypted_backups(monkeypatch, tmp_path, capsys):
    answers = {"new": False, "down": Unavailable("down"), "in memory": CallerError("no files"), "h1": True}
    sent = []

    def route(cluster, member):
        def call(asked):
            sent.append(type(asked))
            if isinstance(answer := answers[member.name], Exception):
                raise answer
            return Encryption(answer)

        return SimpleNamespace(link=lambda timeout_s: nullcontext(SimpleNamespace(call=call)))

    monkeypatch.setattr(backup, "routed_members", lambda cluster: [SimpleNamespace(name=name) for name in answers])
    monkeypatch.setattr(Cluster, "at", route)
    monkeypatch.setattr(ClusterClock, "now_s", lambda self: 0.0)
    assert run(["backup", str(tmp_path)]) == 1
    assert sent == [CheckEncrypted] * 4
    assert "on h1. Add --key-file" in capsys.readouterr().out
