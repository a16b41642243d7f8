"""A shop with one release on Celery and one on leveret.celery. Celery is only imported by child processes."""

import json
import os
import subprocess
import time
from contextlib import contextmanager

from support.pages import BIN
from support.processes import PATIENCE, until

SHOP = """
import json, os
from datetime import *
from decimal import Decimal
from uuid import UUID
from PACKAGE import Celery, chain, chord, group
app = Celery("shop", broker=URL, backend=BACKEND)
app.conf.leveret_priorities = {3: "high", 9: "low"}
app.conf.task_routes = {"shop.mail": "mail"}
VALUES = [datetime(2031, 2, 3, 4, 5, tzinfo=UTC), date(2031, 2, 3), Decimal("1.10"), UUID(int=7), b"\\xff"]
LATER = datetime.fromisoformat(MOMENT)

@app.task(bind=True)
def add(self, *values):
    with open("../runs", "a") as runs:
        runs.write(json.dumps([self.request.id, "PACKAGE", repr(values)]) + "\\n")
    return sum(sum(each) if type(each) is list else each for each in values)

@app.task(bind=True)
def mail(self, *args, **kwargs):
    names = "retries root_id parent_id group timelimit tenant".split()
    way = [self.request.delivery_info[name] for name in ("routing_key", "priority")]
    has_values = [*args, kwargs] == [*VALUES, {"to": VALUES}]
    with open("../mail", "w") as file:
        json.dump([has_values, *way, self.request.expires[:13], *map(self.request.get, names)], file)
"""
EXITED = '"$OLD" "$NEW" --workers-exited'
READY = """
from celery.signals import worker_ready
from shop import app
@app.task
def ready(): open("../ready", "w").close()
@worker_ready.connect
def send(**_): ready.delay()
"""
MOMENT = time.strftime("%Y-%m-%dT12:00:00+00:00", time.gmtime(time.time() + 30 * 86_400))


class Site:
    """The two releases of a shop."""

    def __init__(self, folder, old, new):
        self.folder, self.old, self.new = folder, old, new
        self.environment = {"PATH": f"{BIN}:{os.environ['PATH']}", "OLD": old, "NEW": new, "C_FORCE_ROOT": "1"}
        backend = old if old.startswith("redis") else "cache+memory://"
        for name, package, url, results in (("old", "celery", old, backend), ("new", "leveret.celery", new, "rpc://")):
            (folder / name).mkdir()
            text = SHOP.replace("PACKAGE", package).replace("URL", repr(url)).replace("BACKEND", repr(results))
            (folder / name / "shop.py").write_text(text.replace("MOMENT", repr(MOMENT)))
        (folder / "runs").touch()
        (folder / "old/ready.py").write_text(READY)

    def add(self, release, text):
        with (self.folder / release / "shop.py").open("a") as file:
            file.write(f"{text}\n")

    def knows_steps(self):
        """Let jobs go back to Redis without a worker: Celery has used it, and the new release has its steps."""
        if self.old.startswith("redis"):
            self.python("old", "app.amqp.queues['celery'](app.connection().channel()).declare()")
            self.add("new", "app.conf.broker_transport_options = {'priority_steps': [0, 3, 6, 9]}")

    def start(self, command, **more):
        words = ["bash", "-c", command.replace("&& ", "&& exec ")]
        return subprocess.Popen(words, cwd=self.folder, env=os.environ | self.environment, text=True, **more)

    def run(self, command, expect=0, stdin=None):
        with self.start(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            try:
                out, err = process.communicate(stdin, timeout=8 * PATIENCE)
            finally:
                process.kill()  # after a timeout, the end of the block would wait for it
        assert process.returncode in (expect if type(expect) is tuple else (expect,)), (command, out + err)
        return out or err

    def python(self, release, program):
        patient = f"env LEVERET_PUBLISH_DEADLINE={PATIENCE:.0f}"  # a busy RabbitMQ takes long to declare queues
        return self.run(f"cd {release} && {patient} python -", stdin=f"from shop import *\n{program}")

    def migrate(self, words='"$OLD" "$NEW"', expect=0):
        out = self.run(f"cd new && leveret celery -A shop migrate {words} --json", expect)
        return json.loads(out) if out.startswith("{") else out

    def back(self, words="", expect=0):
        return self.migrate(f'--back "$NEW" "$OLD" {words}', expect)

    @contextmanager
    def running(self, command, **more):
        with self.start(command, **more) as process:
            try:
                yield process
            finally:
                process.terminate()

    @contextmanager
    def celery_worker(self, words="-P threads"):
        """Run a worker of the old release, from the moment at which it has run a job."""
        (ready := self.folder / "ready").unlink(missing_ok=True)
        with self.running(f"cd old && celery -A shop worker -c 1 --without-mingle -I ready {words}") as process:
            until(ready.exists, "Celery's worker")
            yield process

    def runs(self):
        return [
            json.loads(line) for line in (self.folder / "runs").read_text().splitlines(keepends=True) if "\n" in line
        ]

    def mailed(self):
        file = self.folder / "mail"
        until(lambda: file.exists() and file.read_text().endswith("]"), "the mail")
        return json.loads(file.read_text())


def with_quorum_queue(site, arguments):
    queue = f"kombu.Queue('celery', queue_arguments={arguments | {'x-queue-type': 'quorum'}})"
    site.add("old", f"import kombu; app.conf.update(task_queues=[{queue}], accept_content=['json', 'pickle'])")
    site.add("old", "app.conf.broker_transport_options = {'confirm_publish': True}")
    return site


def ran(site):
    return sorted(job for job, _, _ in site.runs())


def counts(report):
    return report["moved"], report["revoked"], report["stayed"]


def reasons(report):
    return {each["id"]: each["why"] for each in report["left"]}
