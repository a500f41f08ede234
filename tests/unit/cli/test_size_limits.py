"""`bucket set` refuses limits that are probably not what the operator meant."""

import pytest

from quorate.base.byte_sizes import parse_size
from quorate.base.errors import CallerError
from quorate.cli.connections.size_limits import check_max_size


@pytest.mark.parametrize(("bucket", "text"), [(b"cache", "20"), (b"logs*", "1GB")])
def test_a_doubtful_limit_is_refused(bucket: bytes, text: str) -> None:
    with pytest.raises(CallerError):
        check_max_size(bucket, text)


@pytest.mark.parametrize(("bucket", "text", "size"), [(b"cache", "20B", 20), (b"cache", "2KB", 2_000), (b"a*", "0", 0)])
def test_a_small_limit_with_a_unit_and_no_limit_are_accepted(bucket: bytes, text: str, size: int) -> None:
    check_max_size(bucket, text)
    assert parse_size("max_size", text) == size
