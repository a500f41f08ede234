"""The dashboard: a page that every node serves at /ui/, and that gets its data from that node's HTTP API."""
