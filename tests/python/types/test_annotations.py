"""What is read of functions whose annotations name what is not there when the program runs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from leveret._types.annotations import hints_of, signature_of

if TYPE_CHECKING:
    from collections.abc import Callable


def _made(code: str) -> Callable[..., Any]:
    """Return `f` of a module without `from __future__ import annotations`: Python evaluates it when asked."""
    names: dict[str, Any] = {"Missing": int}
    exec(compile(code, "made", "exec", dont_inherit=True), names)  # noqa: S102 - as a module of its own
    del names["Missing"]
    return names["f"]  # type: ignore[no-any-return]


def test_a_missing_name_leaves_all_other_annotations_readable() -> None:
    f = _made('def f(a: int, b: "Missing", c: str = "x", *, d: Missing = 1) -> "Missing": ...')
    assert list(signature_of(f).parameters) == ["a", "b", "c", "d"]
    hints = hints_of(f)
    assert (hints["a"], hints["c"]) == (int, str)
    assert hints["b"] == hints["return"] == "Missing"


def test_annotations_that_raise_are_no_fault_of_the_signature() -> None:
    f = _made('def f(a: "1 / 0", b: int = 2): ...')
    assert signature_of(f).parameters["b"].default == 2
    assert hints_of(f)["b"] is int
