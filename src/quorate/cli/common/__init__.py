"""Options, prompts and retries that many commands share. Start with `options`."""
