"""The sample of a parametrized test's cases depends on the seed, and the same seed gives the same sample."""

import itertools
from types import SimpleNamespace

import pytest

from tests.support.project.sampling import SEED_VARIABLE, exploring_seed, sample_seed, unsampled_cases

CASES = [
    SimpleNamespace(
        function=print,
        originalname="test_table",
        callspec=SimpleNamespace(params={"row": row, "column": column}),
        get_closest_marker={"sample": pytest.mark.sample(2)}.get,
    )
    for row, column in itertools.product(range(4), range(3))
]


def sampled_case_indices(seed):
    left_out = list(unsampled_cases(CASES, str(seed)))
    return {place for place, case in enumerate(CASES) if case not in left_out}


def test_the_same_seed_selects_the_same_sample_of_test_cases():
    assert all(
        sampled_case_indices(seed) == sampled_case_indices(seed) and len(sampled_case_indices(seed)) == 2
        for seed in range(10)
    )


def test_every_test_case_appears_in_some_sample():
    assert set().union(*map(sampled_case_indices, range(100))) == set(range(len(CASES)))


def test_the_seeds_are_constant_unless_the_environment_sets_another(monkeypatch):
    monkeypatch.delenv(SEED_VARIABLE, raising=False)
    default = exploring_seed()
    assert sample_seed() == "1" and exploring_seed() == default
    monkeypatch.setenv(SEED_VARIABLE, "7")
    assert sample_seed() == "7" and exploring_seed() != default
