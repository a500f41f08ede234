"""Commands and replies: from Python arguments to RESP, and back. No IO. Read `commands` first."""
