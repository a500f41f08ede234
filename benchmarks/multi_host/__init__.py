"""How does a cluster behave across hosts and regions? These benchmarks need root, for network namespaces."""
