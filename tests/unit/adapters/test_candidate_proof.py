"""A joining node proves that it holds its private key. The proof is valid only on the connection it was made for."""

import pytest

from quorate.adapters.transport.candidate_proof import proof_of, proven_key, public_key

PRIVATE_KEY = "5a" * 32


def test_a_joining_nodes_proof_is_valid_only_on_its_own_connection() -> None:
    proof = proof_of(PRIVATE_KEY, b"a member")
    assert proven_key(proof, b"a member") == public_key(PRIVATE_KEY) != PRIVATE_KEY
    assert proven_key(proof, b"somebody in between") == ""
    assert PRIVATE_KEY not in proof


@pytest.mark.parametrize("proof", ["", "5a", "not digits", "5a" * 32, "5a" * 96, "é" * 192, PRIVATE_KEY + "0" * 127])
def test_an_invalid_proof_from_a_joining_node_is_refused(proof: str) -> None:
    assert proven_key(proof, b"a member") == ""
