"""Options, prompts and retries that many commands share."""
