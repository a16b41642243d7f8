"""An alias means what it stands for, wherever it appears."""

from datetime import date

import pytest
from leveret._jobs.wanted import described, schema_of
from leveret._options.job_values import described_value
from leveret._types.names import type_words
from leveret.testing import Engine
from support.sent_values import echo_of, exactly, travelled

DAY = date(2027, 1, 4)
SHARED = """
DAY, TEXT = date(2027, 1, 4), "2027-01-04"
type Json = None | bool | int | float | str | list[Json] | dict[str, Json]
type Days = date | list[Days]
type Day = date
type Swapped[V, K = str] = dict[K, V]
type Row[*Rest, Last] = tuple[Last, *Rest]
type Same[T] = T
type Node = int | Nodes | Named
type Nodes = list[Node]
type Named = dict[date, Node]
type Short = date | Annotated[list[Short], msgspec.Meta(max_length=1)]
type Term = Leaf | Sum
type Ids = UUID | str | list[Ids]
type Leaves = Leaf | list[Leaves]
type Red = Literal["red"]

@dataclass
class Leaf:
    day: Day
@dataclass
class Sum:
    terms: list[Term]
@dataclass
class Page[T]:
    rows: Swapped[T]
    size: int = 1
@dataclass
class Diary(Page[Days]): ...
class Opened(msgspec.Struct, tag=True, rename="camel", kw_only=True):
    note: str = ""
    all_days: Days
class Closed(Opened): ...
class Packed(msgspec.Struct, tag=True, array_like=True):
    days: Days
class Pair(NamedTuple):
    days: Days
    count: int = 0
class Model(pydantic.BaseModel):
    days: Days
class Fixed(TypedDict):
    day: ReadOnly[Day]
    more: ReadOnly[NotRequired[Any]]
class Lacking(Fixed):
    lost: NotRequired[Missing]
class Open[T](TypedDict, extra_items=ReadOnly[T]):
    size: int
class OpenToDays(Open[date]): ...
class Shut(TypedDict, closed=True):
    a: Any
class StillShut(Shut): ...
class NoMore(TypedDict, extra_items=Never):
    a: Any
type Tag = Bold | Link | date
class Bold(TypedDict):
    bold: Tag
class Link(TypedDict):
    link: Tag
class Partly(TypedDict):
    day: date
    lost: Missing
"""
# An annotation, plain JSON, the value that it becomes, and JSON that does not fit.
CASES = [
    "Days, [[TEXT]], [[DAY]], [[1]]",
    "Days | None, None, None, 1",
    "Days | int, [TEXT], [DAY], [1]",
    "dict[str, Json], {'a': [1, 1.0, None]}, {'a': [1, 1.0, None]}, []",
    "Annotated[Days, []], [TEXT], [DAY], 1",
    "NewType('Own', Days), [TEXT], [DAY], 1",
    "Iterable[Days], [[TEXT]], [[DAY]], [1]",
    "Swapped[date], {'a': TEXT}, {'a': DAY}, {'a': 1}",
    "Swapped, {'a': 1}, {'a': 1}, 1",
    "Row[int, str, date], [TEXT, 1, 'a'], (DAY, 1, 'a'), [1, 'a', TEXT]",
    "Same[Same[date]], TEXT, DAY, 1",
    "Node, [{TEXT: [1]}], [{DAY: [1]}], [{'a': 1}]",
    "Short, [[TEXT]], [[DAY]], [[TEXT, TEXT]]",
    "Literal[Red, 'blue'], 'red', 'red', 'green'",
    "Term, {'terms': [{'day': TEXT}]}, Sum([Leaf(DAY)]), {'terms': [1]}",
    "Leaves, [[{'day': TEXT}]], [[Leaf(DAY)]], [[{}]]",
    "Page[date], {'rows': {'a': TEXT}}, Page({'a': DAY}), {'rows': {'a': 1}}",
    "Diary, {'rows': {'a': [TEXT]}}, Diary({'a': [DAY]}), {'rows': {'a': 1}}",
    "Opened | Closed, {'type': 'Closed', 'allDays': [TEXT]}, Closed(all_days=[DAY]), {'type': 'Closed'}",
    "Packed, ['Packed', [TEXT]], Packed([DAY]), ['Other', []]",
    "Pair, [[TEXT]], Pair([DAY]), [[], 1, 2]",
    "Model, {'days': [TEXT]}, Model(days=[DAY]), {'days': [{}]}",
    "list[Fixed | None], [{'day': TEXT}, None], [{'day': DAY}, None], [{}]",
    "Lacking, {'day': TEXT}, {'day': DAY}, {}",
    "Open[date], {'a-b': TEXT, 'size': 1}, {'a-b': DAY, 'size': 1}, {'size': 1, 'a': 1}",
    "OpenToDays, {'size': 1, 'a': TEXT}, {'size': 1, 'a': DAY}, {'size': 1, 'a': 1}",
    "OpenToDays, {'size': 1}, {'size': 1}, {'size': 1, 'a': UUID(int=1)}",
    "Shut, {'a': 1}, {'a': 1}, {'a': 1, 'b': 2}",
    "StillShut, {'a': DAY}, {'a': DAY}, {'a': DAY, 'b': 2}",
    "list[NoMore], [{'a': DAY}], [{'a': DAY}], [{'a': DAY, 'b': DAY}]",
    "Tag, {'bold': {'link': TEXT}}, {'bold': {'link': DAY}}, {'bold': {'link': 1}}",
    "Partly, {'day': TEXT, 'lost': 1}, {'day': DAY, 'lost': 1}, {'day': 1, 'lost': 1}",
]


@pytest.mark.parametrize("first_line", ["", "from __future__ import annotations"])
@pytest.mark.parametrize("case", CASES)
def test_values_are_converted_and_checked(module_of, case, first_line, caplog):
    made = module_of(f"{SHARED}\nhint, plain, value, wrong = {case}", first_line)
    arrived = travelled([(made.hint, made.plain), (made.hint, made.value)])
    assert exactly(arrived) == exactly([(made.value, made.value)] * 2)
    assert caplog.messages == []
    with pytest.raises(TypeError, match=r"args\[0\]"):
        echo_of(made.app, made.hint, []).send(made.wrong)


@pytest.mark.parametrize(
    "case",
    [
        "Ids, [[UUID(int=1), str(UUID(int=1))]]",
        "Json, {'a': [float('inf'), 2**70, 'Infinity']}",
        "pydantic.JsonValue, {'a': [1, 1.5, None, True, 'b', {}]}",
        "Fixed, {'day': DAY, 'more': (DAY,)}",
        "Open[Any], {'size': 1, 'a': (DAY,)}",
        "Days, " + "[" * 125 + "DAY" + "]" * 125,
        "Leaves, " + "[" * 120 + "Leaf(DAY)" + "]" * 120,
    ],
    ids=lambda case: case.split(",")[0],
)
def test_a_value_arrives_as_it_was_sent(module_of, case):
    made = module_of(f"{SHARED}\nhint, value = {case}")
    assert exactly(travelled([(made.hint, made.value)])) == exactly([(made.value, made.value)])


def test_an_error_has_the_path_through_all_levels(module_of):
    made = module_of(SHARED)
    with pytest.raises(TypeError, match=r"args\[0\]\[1\]\[0\]\.day: expected date, got int"):
        echo_of(made.app, made.Leaves, []).send([[], [{"day": 1}]])


@pytest.mark.parametrize(
    ("source", "warning"),
    [
        ("type Hint = list[Missing]", '"Missing" is not defined'),
        ("lazy from missing import Kind\ntype Hint = Kind", "No module named 'missing'"),
        ("type Hint = 1 / 0", "division by zero"),
        ("type Hint = int | Hint", "recursion"),
        ("type Hint[T] = T | list[Hint[tuple[T, T]]]", "other arguments at each level"),
    ],
)
def test_an_alias_without_a_meaning_counts_as_no_annotation(module_of, source, warning, caplog):
    assert travelled([(module_of(source).Hint, [DAY])]) == [([DAY], [DAY])]
    assert warning in caplog.text


@pytest.mark.parametrize("signature", ["(value: Kind)", "(value) -> Kind"])
def test_a_lazy_import_that_fails_is_named(module_of, signature, caplog):
    made = module_of(f"lazy from missing import Kind\n@app.task\ndef echo{signature}: return value")
    with Engine(made.app) as engine:
        made.echo.send(1)
        engine.run_until_idle()
    assert "No module named 'missing'" in caplog.text
    assert "TYPE_CHECKING" not in caplog.text


@pytest.mark.parametrize("first_line", ["", "from __future__ import annotations"])
@pytest.mark.parametrize(
    "case",
    [
        ("*values: *tuple[date, ...]", [str(DAY)], (DAY,), False),
        ("*values: *Rest", [1, DAY], (1, DAY), False),
        ("*values: *tuple[int, date]", [1, str(DAY)], (1, DAY), False),
        ("values: tuple[int, *tuple[date, ...]]", [(1, DAY, DAY)], (1, DAY, DAY), True),
        ("**values: Unpack[Fixed]", {"day": str(DAY)}, {"day": DAY}, False),
        ("**values: Unpack[Open[date]]", {"size": 1, "end": str(DAY)}, {"size": 1, "end": DAY}, False),
    ],
)
def test_an_unpacked_annotation_accepts_valid_values(module_of, first_line, case, caplog):
    parameter, sent, wanted, warns = case
    made = module_of(f"{SHARED}\n@app.task\ndef echo[*Rest]({parameter}): return values", first_line)
    with Engine(made.app) as engine:
        job = made.echo.send(**sent) if isinstance(sent, dict) else made.echo.send(*sent)
        engine.run_until_idle()
        assert job.result(0) == wanted
    assert ["is unpacked" in each for each in caplog.messages] == [True] * warns


def test_an_error_names_the_extra_item(module_of):
    made = module_of(SHARED)
    with pytest.raises(TypeError, match=r"args\[0\]\.more\[0\]: expected date, got int"):
        echo_of(made.app, made.Open[list[date]], []).send({"size": 1, "more": [1]})


def test_a_batch_task_groups_by_an_extra_item(module_of):
    made = module_of(f"""{SHARED}
@app.batch_task(size=3, group_by="shop")
def count(orders: list[Open[UUID]]) -> list[int]:
    return [len(orders)] * len(orders)
""")
    with Engine(made.app) as engine:
        jobs = [made.count.send({"size": 1, "shop": each * 32}) for each in "aAb"]
        engine.advance(60)
        assert [job.result(0) for job in jobs] == [2, 2, 1]


def test_a_field_with_a_missing_name_leaves_the_others_converted(module_of):
    made = module_of("type Lost = Missing\n@dataclass\nclass Hint:\n    a: Lost\n    b: date\n    c: Missing")
    assert travelled([(made.Hint, {"a": 1, "b": str(DAY), "c": 2})])[0][0] == made.Hint(1, DAY, 2)


def test_a_batch_task_finds_its_elements_and_its_group(module_of):
    made = module_of("""
type Id = UUID
type Many[T] = list[T]
type Outcome = date | ValueError
class Order(TypedDict):
    shop: ReadOnly[Id]
@app.batch_task(size=2, group_by="shop")
def days(orders: Many[Order]) -> Many[Outcome]:
    return [f"2027-01-0{each['shop'].int}" for each in orders]
def limited(shop: Id): ...
""")
    with Engine(made.app) as engine:
        job = made.days.send({"shop": f"{4:032}"})
        engine.advance(60)
        assert job.result(0) == DAY
    assert described_value(made.limited, "shop", "per")["type"] == "uuid"


def test_a_job_receives_a_value_as_an_alias(module_of):
    made = module_of(f"{SHARED}\n@app.task\ndef ask(): return leveret.current_job().receive('days', type=Days)")
    with Engine(made.app) as engine:
        job = made.ask.send()
        engine.run_until_idle()
        job.tell("days", [[str(DAY)]])
        engine.run_until_idle()
        assert job.result(0) == [[DAY]]


@pytest.mark.parametrize(
    ("hint", "words", "wants"),
    [
        ("Days", "string or array of anything", "date | [any, …]"),
        ("Row[int, bool]", "array [boolean, integer]", "[boolean, integer]"),
        ("Fixed", "object {day: string, more?: anything}", '{"day": date, "more"?: any}'),
    ],
)
def test_people_are_shown_what_it_stands_for(module_of, hint, words, wants):
    made = module_of(f"{SHARED}\nhint = {hint}")
    assert (type_words(made.hint), described(schema_of(made.hint))) == (words, wants)
