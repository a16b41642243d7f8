"""Text that people pass to choose jobs, and users' text that commands print."""

import json
import logging
import sys

import leveret
import leveret.dashboard
import pytest
from leveret._admin.jobs.calls import may_contain
from leveret.cli import main
from support.dashboard_requests import ask

REVERSED = "a\u202eb\u2066c\x9b"


@pytest.fixture
def cli(url, capsys):
    def run(*words, expect=0):
        capsys.readouterr()
        with pytest.raises(SystemExit) as ended:
            main([*words, "--url", url])
        out, error = capsys.readouterr()
        assert ended.value.code == expect, (out, error)
        return error if expect else out

    return run


@pytest.fixture
def shop(app):
    """Sends a text with three jobs: one succeeds, one dies of it, and one stays queued."""

    @app.task(max_retries=0)
    def ship(text: str, *, fails: bool = False) -> str:
        if fails:
            raise OSError(text)
        return text

    def fill(text):
        jobs = [ship.send(text), ship.send(text, fails=True)]
        app.worker().run_until_idle(60)
        return [*jobs, ship.send(text)]

    return fill


@pytest.fixture
def site(app, tmp_path):
    made = leveret.dashboard.site(app, history=tmp_path / "history.db")
    yield made
    made.close()


def states(app):
    return [job.state for job in app.jobs()]


@pytest.mark.parametrize("blank", ["", " "])
def test_a_command_changes_nothing_for_an_empty_filter_id_or_queue(app, shop, cli, blank):
    shop("a b")
    commands = [f"jobs cancel-all default {flag} _ --yes" for flag in ("--contains", "--error", "--task", "--queue")]
    for verb in ("drop", "replay", "done"):
        commands += [f"dead {verb} --queue default --task ship {flag} _ --yes" for flag in ("--contains", "--error")]
        commands += [f"dead {verb} --queue default --all --contains _ --yes", f"dead {verb} _ --queue default --yes"]
    commands += ["jobs cancel-all _ --yes", "jobs cancel _", "purge _ --yes", "purge _ --dead --yes"]
    commands += ["limits release --lost --name _ --yes", "jobs retry _ --queue default"]
    commands += ["jobs erase _ --yes", "jobs erase --queue _ --yes", "jobs erase --task ship --contains _ --yes"]
    for command in commands:
        assert "it is empty" in cli(*(blank if word == "_" else word for word in command.split()), expect=2), command
    for name in ("task", "queue", "contains"):
        with pytest.raises(ValueError, match=f"{name} is empty"):
            app.erase(state="dead", **{name: blank})
    with pytest.raises(ValueError, match="invalid job id"):
        app.erase(blank)
    with pytest.raises(TypeError, match="give either their ids"):
        app.erase(contains=None)
    assert app.erase([]) == 0
    assert states(app) == ["queued", "dead", "succeeded"]


@pytest.mark.parametrize("blank", ["", " "])
def test_the_dashboard_changes_nothing_for_an_empty_field(app, shop, site, blank):
    shop("a b")
    for action in ("drop", "replay", "done", "erase", "cancel-all"):
        for field in ("contains", "task", "queue", "error", "id", "cause", "older"):
            answer = ask(site, f"/act/{action}", {"filter": {field: blank}, "until": 2**44})
            assert (answer.status, f'"{field}" is empty' in answer.json["error"]) == (400, True)
    assert states(app) == ["queued", "dead", "succeeded"]


@pytest.mark.parametrize(
    ("sent", "sought"),
    [("Straße", "STRASSE"), ("STRASSE", "straße"), ("o\ufb03ce", "OFFICE"), ("Straße", "text=STRASSE")],
)
def test_a_search_ignores_case_beyond_ascii(app, shop, cli, sent, sought):
    shop(sent)
    assert [job.state for job in app.jobs(contains=sought)] == ["queued", "dead", "succeeded"]
    assert len(json.loads(cli("dead", "list", "--error", sought.rpartition("=")[2], "--json"))["jobs"]) == 1


def test_the_quick_look_at_a_line_misses_no_character_that_folds_to_ascii():
    folding = [each for each in map(chr, range(128, sys.maxunicode)) if min(each.casefold()) < "\x80"]
    assert "ß" in folding
    for character in folding:
        text = f"bcd{character}bcd"
        folded = text.casefold()
        for start in range(len(folded)):
            for end in range(start + 1, len(folded) + 1):
                for line in (text, json.dumps(text)):
                    assert may_contain(line.encode(), folded[start:end]), (character, folded[start:end])


def test_no_command_prints_a_character_that_changes_the_direction(shop, cli):
    done, dead, _ = shop(REVERSED)
    commands = [("jobs", "list"), ("dead", "list"), ("dead", "show", dead.id, "--queue", "default")]
    commands += [("jobs", "show", done.id), ("jobs", "show", dead.id), ("jobs", "why", dead.id)]
    for words in commands:
        for out in (cli(*words), cli(*words, "--json")):
            assert set(out).isdisjoint("\u202e\u2066\x9b"), words
    assert json.loads(cli("jobs", "show", done.id, "--json"))["job"]["result"] == REVERSED


def test_the_log_of_the_dashboard_has_no_control_characters_of_a_filter(shop, site, caplog):
    shop(REVERSED)
    with caplog.at_level(logging.WARNING, "leveret.dashboard"):
        ask(site, "/act/cancel-all", {"filter": {"contains": f"{REVERSED}\nroot"}, "until": 2**44})
    assert "arguments with a?b?c?\\nroot" in caplog.text
