"""Commands that change the members or the feature level, and show the progress of a change."""
