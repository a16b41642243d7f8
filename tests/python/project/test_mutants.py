"""The faults that `make mutants` plants fit the source: one that does not is found there late."""

from __future__ import annotations

import pytest
from mutants.mutants import MUTANTS, Mutant, RuleMutant
from support.paths import ROOT


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_what_it_replaces_is_there_once(mutant: Mutant | RuleMutant) -> None:
    assert (ROOT / mutant.file).read_text().count(mutant.old) == 1


def test_each_of_the_eleven_rules_has_one() -> None:
    assert {mutant.rule for mutant in MUTANTS if isinstance(mutant, RuleMutant)} == {*range(1, 12)}
