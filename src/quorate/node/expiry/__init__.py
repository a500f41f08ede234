"""TODO.

Pure modules: `kept_expiry`, `key_epochs`, `late_extensions`, `messages`, `origins`, `unread`.
"""
