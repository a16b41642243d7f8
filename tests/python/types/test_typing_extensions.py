"""Aliases, `ReadOnly` and `extra_items` of typing_extensions. tests/python/new_syntax has Python's own."""

from datetime import date
from typing import NotRequired, TypeVar

import leveret
import pytest
from support.sent_values import DAY, echo_of, travelled
from typing_extensions import ReadOnly, TypeAliasType, TypedDict  # noqa: UP035 - what is tested

T = TypeVar("T")
Tree = TypeAliasType("Tree", "T | list[Tree[T]]", type_params=(T,))  # noqa: UP040 - as above


class Days(TypedDict, extra_items=date):
    first: ReadOnly[NotRequired[date]]


@pytest.mark.parametrize(
    ("annotation", "around"),
    [(Tree[date], lambda day: [[day]]), (Days, lambda day: {"first": day}), (Days, lambda day: {"other": day})],
)
def test_values_are_converted_and_checked(annotation, around):
    assert travelled([(annotation, around(str(DAY)))]) == [(around(DAY), around(DAY))]
    with pytest.raises(TypeError, match="expected date"):
        echo_of(leveret.App("memory://"), annotation, []).send(around(1))


class Note(TypedDict):
    title: ReadOnly[NotRequired[str]]
    body: object


def test_a_value_keeps_its_type_beside_a_missing_key_whose_annotation_is_a_string():
    assert travelled([(Note, {"body": DAY})]) == [({"body": DAY}, {"body": DAY})]
