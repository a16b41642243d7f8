"""Runs tests/system/programs/service.cpp, a worker without Python."""

import os

import leveret
import pytest

from support.compiled import compiled
from support.paths import PROGRAMS
from support.processes import PATIENCE, Broker, Worker, until


class Service:
    """Starts the program in a broker's directory, and sends jobs to it."""

    def __init__(self, broker: Broker, app: leveret.App):
        self.broker, self.app, self.folder = broker, app, broker.folder
        self.program = compiled(PROGRAMS / "service.cpp", exe=True)

    @property
    def plugin(self):
        """The same source as a plugin."""
        return compiled(PROGRAMS / "service.cpp")

    def start(self, *words, does="", banner=True, plugin=False, **variables):
        """Start a worker. `does` has the words that the program reads."""
        ours = ["--url", self.broker.url, "--queue", self.broker.queue, *words]
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("LEVERET_")}
        return Worker(
            self.plugin if plugin else self.program,
            *ours,
            is_program=not plugin,
            banner=banner,
            cwd=self.folder,
            environment={**inherited, "SERVICE": does, **variables},
        )

    def send(self, task, *args, **options):
        """Send a job."""
        return self.app.send_task(task, args, queue=self.broker.queue, **options)

    def run(self, task, *args):
        """Return the result of a job."""
        return self.send(task, *args).result(timeout=PATIENCE)

    def death(self, task, *args, **options):
        """Return the exception of a job that must end as dead."""
        with pytest.raises(leveret.JobDead) as dead:
            self.send(task, *args, **options).result(timeout=PATIENCE)
        return dead.value

    def events(self):
        """Return the lines that the program has written."""
        file = self.folder / "events"
        return file.read_text().splitlines() if file.exists() else []

    def wait_event(self, event):
        """Wait for one of these lines."""
        until(lambda: event in self.events(), event)
