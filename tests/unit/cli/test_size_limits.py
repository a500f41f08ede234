"""`bucket set` warns about limits that are probably not what the operator meant."""

from __future__ import annotations

import pytest

from quorate.cli.connections.size_limits import likely_mistakes


@pytest.mark.parametrize(
    ("bucket", "changes", "size_bytes", "warnings"),
    [
        ("cache", {"when_full": "evict"}, 0, 1),
        ("cache", {"when_full": "evict"}, 10**9, 0),
        ("cache", {"max_size": "20"}, 20, 1),
        ("cache", {"max_size": "2KB"}, 2_000, 0),
        ("logs*", {"max_size": "1GB"}, 10**9, 1),
        ("logs*", {"max_size": "0"}, 0, 0),
    ],
)
def test_only_a_doubtful_limit_causes_a_warning(bucket, changes, size_bytes, warnings):
    assert len(list(likely_mistakes(bucket, changes, {"max_size": size_bytes} if size_bytes else {}))) == warnings
