"""The checks of `quorate doctor`, which change nothing on the host. Start with `doctor`."""
