"""A replay without signing keys warns if workers have refused its jobs for their signatures."""

import leveret
import pytest
from support.processes import leveret as command

KEYS = "a:" + "0123456789abcdef" * 2


@pytest.mark.parametrize(("has_keys", "state"), [(False, "dead"), (True, "succeeded")])
def test_a_replay_warns_if_its_jobs_will_be_unsigned_again(tmp_path, monkeypatch, has_keys, state):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with leveret.App(url) as sender:
        id_ = sender.send_task("note", [], queue="default").id
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", KEYS)
    with leveret.App(url) as app:
        app.task(name="note")(lambda: None)
        app.worker().run_until_idle(60)
        with monkeypatch.context() as patch:
            if not has_keys:
                patch.delenv("LEVERET_SIGNING_KEYS")
            done = command("dead", "replay", "--all", "--queue", "default", "--yes", "--url", url)
        assert "1 job will run again" in done.stdout
        assert ("set LEVERET_SIGNING_KEYS" in done.stderr) != has_keys
        app.worker().run_until_idle(60)
        assert app.job(id_).state() == state
