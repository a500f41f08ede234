"""Fuzzers for the client, HTTP and peer ports. The server runs in the fuzzer's process, for speed.

python -m quorate_testing.fuzz peer --messages 1000000 --seed 7
"""
