"""The generated modules of the synchronous client match their asynchronous sources."""

import pytest
from tools.synchronous_client import CLIENT, MODULES, generate


@pytest.mark.parametrize("name", MODULES)
def test_a_generated_module_is_current(name: str) -> None:
    assert (CLIENT / name).read_text(encoding="utf-8") == generate(name), f"{name} is out of date: run `make client`"
