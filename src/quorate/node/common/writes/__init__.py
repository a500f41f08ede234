"""What a write passes at its coordinator: the bucket's rules, its key's queue, and the check for late attempts."""
