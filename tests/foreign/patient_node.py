"""Runs `quorate` with a request timeout of 30 s instead of one, so that a busy machine fails no request."""

from functools import partial

from quorate.cli.main import main
from quorate.node.options import NodeOptions
from quorate.server import process

if __name__ == "__main__":
    process.NodeOptions = partial(NodeOptions, request_timeout_ms=30_000)
    main()
