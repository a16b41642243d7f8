"""Advice names the project's own app."""

from leveret._admin.queues.worker_command import worker_command


def test_the_command_names_the_app_that_is_set_or_found_here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert worker_command("--queue", "mail") == "leveret worker MODULE:APP --queue mail"
    (tmp_path / "tasks.py").touch()
    assert worker_command() == "leveret worker tasks:app"
    (tmp_path / "pyproject.toml").write_text('[tool.leveret]\napp = "shop.jobs:app"\n')
    assert worker_command() == "leveret worker shop.jobs:app"
    monkeypatch.setenv("LEVERET_APP", "other:app")
    assert worker_command() == "leveret worker other:app"
