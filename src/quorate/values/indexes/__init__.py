"""What an index declares (`declarations`), and the terms under which it lists a value (`terms`)."""
