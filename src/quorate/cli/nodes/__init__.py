"""Commands that run nodes. Start with `start`; `up` and hosts with several workers use `supervisor`."""
