"""Part `loading`: the start and the memory of a large Django site's worker, on Celery and on `leveret.celery`.

The site is generated: each app has 8 models with forms, views and admin pages, and 4 tasks.
"""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from environments import version_in
from measure import (
    LEVERET,
    PYTHON,
    Contender,
    NotMeasuredError,
    Row,
    compare,
    last_lines,
    medians,
    processor_seconds,
    running,
    sharing,
    tree,
    wait_until,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from support.rabbitmq_node import RabbitNode

MARK = "<!-- large site by benchmarks/suite.py -->"
APPS = 60
PROCESSES = 4
JOBS = 200
UNITS = {
    "processor time to start": "ms",
    "memory (PSS) after the start": "MiB",
    f"memory after {JOBS} jobs and a garbage collection": "MiB",
    "from a killed process to its replacement's first job": "ms",
    "processor time to replace a process": "ms",
}
COMMANDS = {"celery": [PYTHON, "-m", "celery"], "leveret.celery": [str(LEVERET), "celery"]}
SETTINGS = """
SECRET_KEY, ROOT_URLCONF, DEFAULT_AUTO_FIELD = "none", "urls", "django.db.models.BigAutoField"
INSTALLED_APPS = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "messages", "sessions")] + APPS
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
SILENCED_SYSTEM_CHECKS = [f"admin.E{number}" for number in (403, 408, 409, 410)]
CELERY_WORKER_PREFETCH_MULTIPLIER = 1
"""
URLS = """
from django.contrib import admin
from django.urls import include, path
from settings import APPS
urlpatterns = [path("admin/", admin.site.urls), *(path(f"{app}/", include(f"{app}.views")) for app in APPS)]
"""
SHOP = """
import gc, os, time
from LIBRARY import Celery, signals
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()

def note(file):
    with open(file, "a") as notes:
        print(os.getpid(), time.monotonic(), file=notes)

signals.worker_process_init.connect(lambda **_: note("ready"), weak=False)
signals.task_postrun.connect(lambda **_: note("ran"), weak=False)

@app.task
def hold(collects):
    if collects:
        gc.collect()
    note("holding")
    while not os.path.exists("end"):
        time.sleep(0.5)
"""
MODULES = {
    "models": (
        "from django.db import models",
        """
class Thing#(models.Model):
    owner = models.ForeignKey("auth.User", models.CASCADE, related_name="+")
    name, text = models.CharField(max_length=80), models.TextField()
    mail, slug = models.EmailField(), models.SlugField()
    made, changed = models.DateTimeField(auto_now_add=True), models.DateTimeField(auto_now=True)
    count, price = models.IntegerField(), models.DecimalField(max_digits=9, decimal_places=2)
    key, is_open = models.UUIDField(), models.BooleanField()
""",
        8,
    ),
    "admin": ("from django.contrib import admin\nfrom . import models", "\nadmin.site.register(models.Thing#)", 8),
    "views": (
        "from django import forms, urls\nfrom django.views import generic\nfrom . import models\nurlpatterns = []",
        """
class Edit#(generic.UpdateView):
    form_class = forms.modelform_factory(models.Thing#, fields="__all__")
urlpatterns.append(urls.path("#/<int:pk>/", Edit#.as_view()))
""",
        8,
    ),
    "tasks": (
        "import numpy\nfrom LIBRARY import shared_task\nfrom . import models",
        "\n@shared_task\ndef find#(name, most=10):\n    str(models.Thing#.objects.filter(name=name)[:most].query)\n",
        4,
    ),
}


def write_site(folder: Path, library: str, url: str, apps: int) -> None:
    """Write the site for a task queue, and compile it."""
    names = [f"part{number}" for number in range(apps)]
    files = {"settings": f"APPS, CELERY_BROKER_URL = {names}, {url!r}{SETTINGS}", "urls": URLS, "shop": SHOP}
    for name in names:
        (folder / name).mkdir(parents=True)
        files[f"{name}/__init__"] = ""
        for module, (head, each, count) in MODULES.items():
            files[f"{name}/{module}"] = head + "".join(each.replace("#", str(number)) for number in range(count))
    for name, text in files.items():
        (folder / f"{name}.py").write_text(text.replace("LIBRARY", library))
    subprocess.run([PYTHON, "-m", "compileall", "-q", folder], check=True)


def memory(process: int) -> float:
    """Return the proportional set size of a process and those below it, in MiB."""
    texts = (Path(f"/proc/{each}/smaps_rollup").read_text() for each in tree(process))
    return sum(int(text.partition("Pss:")[2].split()[0]) for text in texts) / 1024


def one_round(folder: Path, library: str, apps: int) -> list[float]:
    """Return the figures of one worker."""

    def send(calls: str) -> None:
        script = f"from shop import app\nfor name, value in {calls}: app.send_task(name, [value])"
        subprocess.run([PYTHON, "-c", script], cwd=folder, check=True)

    def noted(name: str, count: int) -> list[str]:
        file = folder / name
        if not wait_until(lambda: time.sleep(0.01) or file.read_text().count("\n") >= count, file.read_text):
            raise NotMeasuredError(f"{library} has not noted {name}: {last_lines(folder / 'log')}")
        return file.read_text().splitlines()[count - 1].split()

    (folder / "end").unlink(missing_ok=True)
    for name in ("ready", "ran", "holding"):
        (folder / name).write_text("")
    send("[('part0.tasks.find0', 'first')]")
    command = [*COMMANDS[library], "-A", "shop", "worker", "-c", str(PROCESSES)]
    with running(command, folder / "log", {**os.environ, "OMP_NUM_THREADS": "1"}, folder) as worker:
        noted("ready", PROCESSES)
        noted("ran", 1)
        figures = [1000 * processor_seconds([worker.pid]), memory(worker.pid)]
        finds = f"[(f'part{{n % {apps}}}.tasks.find0', 'x') for n in range({JOBS})]"
        send(f"{finds} + [('shop.hold', n < {PROCESSES}) for n in range({PROCESSES + 1})]")
        victim = int(noted("holding", PROCESSES)[0])
        figures.append(memory(worker.pid))
        used, killed = processor_seconds([worker.pid]), time.monotonic()
        os.kill(victim, signal.SIGKILL)
        took = float(noted("holding", PROCESSES + 1)[1]) - killed
        figures += [1000 * took, 1000 * (processor_seconds([worker.pid]) - used)]
        (folder / "end").touch()
    return figures


def contenders(library: str, node: RabbitNode, folder: Path, apps: int) -> list[Contender]:
    """Return the rows of a task queue."""
    write_site(folder, library, node.add_vhost(library), apps)
    version = version_in(PYTHON, library.partition(".")[0])
    rows = {
        name: Row("loading", name, library, version, "suite.py loading", JOBS, reference="celery", unit=unit)
        for name, unit in UNITS.items()
    }

    def run() -> dict[str, tuple[float, float]]:
        return {name: (figure, 0.0) for name, figure in zip(UNITS, one_round(folder, library, apps), strict=True)}

    return sharing(rows, run)


def table(rows: list[Row]) -> str:
    """Return the summary for the manual."""
    return medians([row for row in rows if row.part == "loading"])


def measure(node: RabbitNode, rounds: int, say: Callable[[str], None], apps: int = APPS) -> list[Row]:
    """Run the part."""
    with tempfile.TemporaryDirectory(prefix="leveret-bench-") as folder:
        both = [each for library in COMMANDS for each in contenders(library, node, Path(folder, library), apps)]
        return compare(both, rounds, say)
