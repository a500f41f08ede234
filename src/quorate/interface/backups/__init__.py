"""The requests of backups and bulk loads (`backups`), and the rules that the tools and the nodes share."""
