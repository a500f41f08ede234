"""Treats a slow or hung disk as one faulty host. Start with `disk_health`."""
