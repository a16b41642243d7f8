"""The errors of a first day name their remedies."""

from __future__ import annotations

import subprocess
import sys

import leveret
import pytest
from leveret._base import blocking
from leveret.cli import _unread_check
from support.processes import PATIENCE

APPS = {
    "src/shop/__init__.py": "",
    "src/shop/tasks.py": "import shop.models",
    "main.py": "import leveret\napp = leveret.App('sqlite:///jobs.db', include=['shop.tasks'])",
}


@pytest.mark.long("starts the command")
@pytest.mark.parametrize(
    "words", ["worker shop.tasks:app", "worker src/shop/tasks.py", "worker main", "celery -A shop worker"]
)
def test_a_package_below_src_is_pointed_out(tmp_path, words):
    (tmp_path / "src/shop").mkdir(parents=True)
    for name, text in APPS.items():
        (tmp_path / name).write_text(text)
    command = [sys.executable, "-m", "leveret", *words.split()]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert f"run pip install -e {tmp_path}, or set PYTHONPATH={tmp_path}/src" in ran.stderr


def test_a_sqlite_file_without_a_running_worker_suggests_that_the_worker_has_another(tmp_path):
    url, remedy = f"sqlite:///{tmp_path}/jobs.db", f"compare the file in its banner with {tmp_path}/jobs.db"
    with leveret.App(url) as app:
        task = app.task(name="one")(lambda: 1)
        with app.worker():
            task.send().result(PATIENCE)
            with pytest.raises(leveret.ResultTimeout) as raised:
                task.options(delay=3600).send().result(0)
            assert remedy not in str(raised.value)
        with pytest.raises(leveret.ResultTimeout, match=rf"{remedy}: another directory or a \.env"):
            task.send().result(0)
    assert remedy in _unread_check.status(url, ())[1]


def test_a_wait_inside_a_task_names_the_call_that_needs_no_thread(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(blocking, "_told", -float("inf"))
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:
        child = app.task(name="child")(lambda: 1)

        @app.task(max_retries=0)
        def parent():
            blocking.tell_of_wait("child")
            child.send().result(0)

        with app.worker(threads=1), pytest.raises(leveret.JobDead, match=r"ResultTimeout.*job\.call\(.name., task"):
            parent.send().result(PATIENCE)
    assert any("job.call(" in each.message for each in caplog.records if "occupies its thread" in each.message)


def test_the_settings_of_celerys_batches_name_batch_task():
    with pytest.raises(TypeError, match=r"base: .*batch_task.*flush_every: use batch_task\(size"):
        leveret.App("memory://").task(base=object, flush_every=10)(lambda: None)
