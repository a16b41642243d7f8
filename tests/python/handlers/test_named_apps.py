"""Applications with names of their own hear only of their own jobs."""

from __future__ import annotations

import leveret


class Rows(leveret.Middleware):
    def __init__(self):
        self.tasks = []

    def ended(self, job):
        self.tasks.append(job.task)


def test_two_applications_with_one_class_of_middleware_have_separate_notices(url):
    heard = {"shop": Rows(), "blog": Rows()}
    apps = [leveret.App(url, name=name, middleware=[rows]) for name, rows in heard.items()]
    for name, app in zip(heard, apps, strict=True):
        assert app.task(name=name, queue=name)(lambda: None).send().cancel()  # which stores its notice
    for app in apps:
        with app:
            app.worker().run_until_idle(timeout=60)
    assert {name: rows.tasks for name, rows in heard.items()} == {"shop": ["shop"], "blog": ["blog"]}
