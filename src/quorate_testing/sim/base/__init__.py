"""What every part of the simulator shares: virtual time, random streams, options, the trace and the history."""
