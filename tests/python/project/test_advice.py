"""The calls and commands that messages advise fit the real signatures and the real command line."""

import re

import pytest
from support import advice
from support.paths import ROOT

SOURCES = {
    "python/leveret/**/*.py": advice.python_texts,
    "src/**/*.[ch]pp": advice.cpp_texts,
    "bindings/*.[ch]pp": advice.cpp_texts,
    "include/**/*.hpp": advice.cpp_texts,
}
FLAGS_OF_OTHERS = {"--detach", "--executable", "--gid", "--uid", "--umask", "--reference", "--filter"}
"""Options of Celery, chmod and watchfiles that messages name."""


@pytest.fixture(scope="module")
def messages():
    """Each text of several words, with its place."""
    return [
        (f"{file.relative_to(ROOT)}:{line}", text)
        for pattern, texts in SOURCES.items()
        for file in ROOT.glob(pattern)
        for line, text in texts(file.read_text())
        if " " in text or "(" in text
    ]


def assert_right(found, at_least):
    wrong = [f"{place}: {code}: {why}" for place, code, why in found if why]
    assert not wrong, "\n".join(wrong)
    assert len(found) >= at_least, "the search misses advice"


def test_advised_calls_fit_their_signatures(messages):
    found = [
        (place, *each)
        for place, text in messages
        for each in advice.calls_in(text, advice.CELERYS_OWNERS if "/celery/" in place else advice.OWNERS)
    ]
    assert_right(found, at_least=100)


def test_advised_commands_fit_the_command_line(messages):
    assert_right([(place, *each) for place, text in messages for each in advice.commands_in(text)], at_least=150)


def test_advised_cpp_names_are_public(messages):
    assert_right([(place, *each) for place, text in messages for each in advice.cpp_names_in(text)], at_least=5)


def test_options_that_are_named_without_their_command_exist(messages):
    declared = re.findall(r'"(--[a-z-]+)[",]', (ROOT / "src/entry/worker_main.cpp").read_text())
    known = {*advice.all_flags(), *declared, *FLAGS_OF_OTHERS}
    named = [(place, flag) for place, text in messages for flag in advice.FLAG.findall(text)]
    assert_right([(place, flag, flag not in known and "no command has it") for place, flag in named], at_least=100)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("write job.call(task.args(...))", "missing a required"),
        ("write leveret.current_job().nap(…)", "no such function"),
        ("call leveret.otel.start()", "no such function"),
        ("use App(modules=[...])", "unexpected keyword"),
        ("write VALUE.options(countdown=5).send(…)", "countdown is none of SendOptions"),
        ("run leveret repair", "no command repair"),
        ("see `leveret jobs explain VALUE`", "no command explain"),
        ("run leveret doctor, or leveret purge VALUE --everything.", "no option --everything"),
        ("run leveret worker --pool fibers", "does not take fibers"),
        ("run leveret backup VALUE", "is missing"),
        ("run leveret jobs why VALUE VALUE", "too many arguments"),
        ("call leveret::run_forever", "no public header"),
    ],
)
@pytest.mark.parametrize("language", ["Python", "C++"])
def test_wrong_advice_is_found(text, why, language):
    if language == "Python":
        texts = advice.python_texts('fail("no; "\n f"{}")'.format(text.replace("VALUE", "{name}")))
    else:
        texts = advice.cpp_texts('fail("no; "\n "{}");'.format(text.replace("VALUE", '" + name + "')))
    ((_, read),) = texts
    found = [*advice.calls_in(read), *advice.commands_in(read), *advice.cpp_names_in(read)]
    (reason,) = [reason for _, reason in found if reason]
    assert why in reason
