"""The load generator behind `quorate bench`.

It uses the client library that applications use, measures latency from a request's scheduled start, and can check each
read against the acknowledged writes. Common Redis benchmarks do none of this, and YCSB needs a JVM and a binding.
"""
