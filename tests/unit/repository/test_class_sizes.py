"""A class with many attributes or methods usually has several jobs. Split it, or say here why it is large."""

import ast

import pytest

from tests.support.project.source_tree import source_files

ATTRIBUTES_MAX = 30
METHODS_MAX = 40

# Each class, with its own limits of attributes and methods.
LARGER = {
    # Handshake, framing and heartbeats share one socket and its buffers.
    "quorate/adapters/transport/connection.py:PeerConnection": (35, METHODS_MAX),
    # The `Transport` port, and the events of its connections. Dialling and admission decide together which one stays.
    "quorate/adapters/transport/tcp.py:TcpTransport": (31, 45),
    # Commands reach every setting and service that their connections share through it.
    "quorate/api/resp/listener.py:RespListener": (36, METHODS_MAX),
    # One state machine. Each round of requests depends on the grants and refusals of the one before.
    "quorate/node/available/leases/quorum_lease.py:QuorumLease": (32, METHODS_MAX),
    # Finds the group for each request, message and event. Leading, following and elections have their own classes.
    "quorate/node/consistent/groups/service.py:Groups": (ATTRIBUTES_MAX, 48),
    # Builds the node's parts, and holds each of them.
    "quorate/node/node.py:Node": (33, METHODS_MAX),
    # A method for each rule of the protocol, so that a planted bug can override exactly one.
    "quorate_testing/models/groups/protocol.py:Node": (ATTRIBUTES_MAX, 44),
    # The steps and checks of one workload, which share its cluster, keys and models.
    "quorate_testing/sim/mixed/run.py:MixedSimulation": (ATTRIBUTES_MAX, 45),
}


def size_of(definition):
    """Count the attributes that a class assigns and the methods that it defines. A record's fields do not count."""
    attributes = {
        node.attr
        for node in ast.walk(definition)
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self"
    }
    methods = {node.name for node in definition.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    return len(attributes), len(methods)


def exceeds(size, limits):
    return any(count > limit for count, limit in zip(size, limits, strict=True))


@pytest.mark.extended
def test_only_the_listed_classes_are_large():
    sizes = {
        f"{file.path.removeprefix('src/')}:{node.name}": size_of(node)
        for file in source_files("src")
        for node in file.tree().body
        if isinstance(node, ast.ClassDef)
    }
    large = {name: size for name, size in sizes.items() if exceeds(size, (ATTRIBUTES_MAX, METHODS_MAX))}
    assert large.keys() == LARGER.keys()
    assert {name: size for name, size in large.items() if exceeds(size, LARGER[name])} == {}
