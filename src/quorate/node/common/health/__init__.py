"""Treats a sick host as one faulty host: its disk is slow, hangs or fails, or it is far away. Start with `verdict`."""
