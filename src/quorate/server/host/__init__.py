"""Makes the workers of a host look like one server: one address, one readiness check and one scrape.

Start with `gateway`, which runs in the supervisor (`cli.nodes.host_supervisor`). `worker_link` is its counterpart in
each worker. `health` decides which workers get clients, and which need a restart.
"""
