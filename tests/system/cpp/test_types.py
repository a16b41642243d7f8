"""Each type of docs/tasks/types.md crosses between the languages, both ways, and comes back as what it was."""

from __future__ import annotations

from datetime import UTC, date, datetime
from typing import TYPE_CHECKING, Annotated, Any, Literal
from uuid import UUID

import leveret
import msgspec
import pytest
from support.paths import PLUGINS, ROOT
from support.processes import PATIENCE
from support.processes import leveret as command
from support.type_table import CASES, Color, Data, Model

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.long("compiles programs and plugins")


PAGE = ROOT / "docs/tasks/types.md"


@pytest.fixture(scope="module")
def plugin(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The plugin of plugins/types.cpp."""
    built = tmp_path_factory.mktemp("plugins") / "types.so"
    command("build", PLUGINS / "types.cpp", "-o", built)
    return built


def test_each_type_comes_back_from_cpp_as_it_was_sent(plugin: Path) -> None:
    jobs: list[Any] = []
    for _, annotation, value, native in CASES:

        def task(value: Any) -> Any:
            raise NotImplementedError

        task.__annotations__ = {"value": annotation, "return": annotation}
        # An app each: several annotations stand for one C++ task.
        jobs.append(leveret.App("memory://types").native(name=native)(task).send(value))
    leveret.App("memory://types").worker(plugins=[plugin]).run_until_idle(PATIENCE)
    found = [job.result(0) for job in jobs]
    wanted = [value for _, _, value, _ in CASES]
    assert found == wanted
    assert [type(each) for each in found] == [type(each) for each in wanted]


def test_each_type_arrives_from_cpp_in_a_python_handler_and_comes_back(plugin: Path) -> None:
    url = "memory://types-to-python"
    arrived: list[Any] = []
    with leveret.App(url) as app:
        jobs: list[Any] = []
        tasks: list[Any] = []
        for number, (_, annotation, _, _) in enumerate(CASES):

            def task(value: Any) -> Any:
                arrived.append(value)
                return value

            task.__annotations__ = {"value": annotation, "return": annotation}
            tasks.append(app.task(name=f"task{number}", max_retries=0)(task))
        plain = leveret.App(url)
        with app.worker(plugins=[plugin]), plain:
            for (_, _, value, _), task in zip(CASES, tasks, strict=True):
                body = msgspec.json.decode(msgspec.json.encode(value, enc_hook=lambda model: model.model_dump()))
                forwarded = plain.send_task("forward", [url, task.name, body], queue="native").result(PATIENCE)
                jobs.append(app.job(forwarded, task))
            results = [job.result(PATIENCE) for job in jobs]
    wanted = [value for _, _, value, _ in CASES]
    assert arrived == wanted
    assert [type(each) for each in arrived] == [type(each) for each in wanted]
    assert results == wanted


def test_the_page_names_each_type() -> None:
    page = PAGE.read_text()
    assert [name for name, _, _, _ in CASES if f"`{name}" not in page] == []


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (datetime, "yesterday", r"args\[0\]: invalid RFC3339"),
        (date, datetime(2026, 1, 2, tzinfo=UTC), r"args\[0\]: invalid RFC3339"),
        (Color, "blue", r"args\[0\]: invalid enum value 'blue'"),
        (Literal["red"], "blue", r"args\[0\]: invalid enum value 'blue'"),
        (UUID, "x", r"args\[0\]: invalid UUID"),
        (list[int], [1, "2"], r"args\[0\]\[1\]: expected int, got str"),
        (dict[str, Data], {"a": {"x": "1"}}, r"args\[0\]\[\.\.\.\]\.x: expected int, got str"),
        (Model, {"x": "one"}, r"args\[0\]: 1 validation error for Model"),
        (Annotated[int, msgspec.Meta(ge=0)], -1, r"args\[0\]: expected int >= 0"),
        (tuple[int, str], (1,), r"args\[0\]: expected array of length 2"),
        (Any, object(), r"args\[0\]: a value of type object cannot be written as JSON"),
        (Any, {"a": [complex(1, 2)]}, r"args\[0\].*: a value of type complex cannot be written as JSON"),
        (Any, [10**4300], r"args\[0\]\[0\]: an integer with more digits"),
    ],
)
def test_what_does_not_fit_is_refused_at_send_with_its_path(annotation: Any, value: Any, text: str) -> None:
    def task(value: Any) -> None:
        raise NotImplementedError

    task.__annotations__ = {"value": annotation}
    with leveret.App("memory://types-refused") as app, pytest.raises((TypeError, ValueError), match=text):
        app.task(task).send(value)
