"""TODO.

Pure modules: `kept_expiry`, `key_epochs`, `late_extensions`, `messages`, `origins`, `strings`, `unread`.
"""
