"""`leveret celery doctor`: loads an application as a worker does, but goes on after each refusal."""

from __future__ import annotations

import ast
import os
import sys
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from typing import TYPE_CHECKING, Any

from leveret._tasks.publishing import connection_of
from leveret.celery._forgotten import forgotten_tasks, other_integrations
from leveret.celery._loading import find_app, import_tasks, pool_of
from leveret.celery._noting import doctor_goes_on, noted
from leveret.celery._periodic import entries_for_table, uses_table
from leveret.celery._routes import declared_queues, routed
from leveret.celery._scanning import findings, is_own, place_of
from leveret.celery._sending import level_of
from leveret.celery._state import setting
from leveret.celery.exceptions import CeleryError
from leveret.cli.doctor import WARNING, Checks, examine
from leveret.errors import Error, Unsupported

if TYPE_CHECKING:
    from collections.abc import Generator
    from types import CodeType

_WITH_SENTENCES = (CeleryError, Error, ImportError, ValueError)


@contextmanager
def statement() -> Generator[None]:
    """Leave out a statement of a module that is refused, or that needs a name which a refused one would have set."""
    try:
        yield
    except (AttributeError, ImportError, NameError, Unsupported) as error:
        if isinstance(error, Unsupported) or str(getattr(error, "name", "")).startswith("leveret.celery"):
            with doctor_goes_on():
                raise
        elif not noted.get() or isinstance(error, ModuleNotFoundError):
            raise


def _one_for_each_name(node: ast.stmt) -> list[ast.stmt]:
    """Split `from … import a, b`, so that `a` is there if `b` is refused."""
    if not isinstance(node, ast.ImportFrom):
        return [node]
    return [ast.copy_location(ast.ImportFrom(node.module, [name], node.level), node) for name in node.names]


class _Loader(SourceFileLoader):
    """Finds the application's own modules, and runs each of their statements inside `statement`."""

    @classmethod
    def find_spec(cls, name: str, path: Any = None, _target: object = None) -> ModuleSpec | None:
        """Return None for the modules of others."""
        spec = PathFinder.find_spec(name, path)
        if spec is None or spec.origin is None or name.startswith("leveret.") or not is_own(Path(spec.origin)):
            return None
        spec.loader = cls(name, spec.origin)
        return spec

    def get_code(self, fullname: str) -> CodeType:  # noqa: ARG002 - it loads one file
        """Compile the module. Nothing is written to `__pycache__`."""
        tree = ast.parse(self.get_data(self.path), self.path)
        guard = ast.parse(f"__import__('sys').modules['{__name__}'].statement()", mode="eval").body
        first = 0 if ast.get_docstring(tree) is None else 1
        tree.body[first:] = [
            each
            if getattr(each, "module", None) == "__future__"
            else ast.copy_location(ast.With([ast.withitem(guard)], [each]), each)
            for node in tree.body[first:]
            for each in _one_for_each_name(node)
        ]
        return compile(tree, self.path, "exec", dont_inherit=True)


def _check_settings(app: Any) -> bool:
    """Note what is refused, and replace it so that the tasks load. Tell whether the app still has its own broker."""
    conf = app.conf
    conf.check()
    for name, check, instead in (
        ("worker_pool", lambda: pool_of(conf), "prefork"),
        ("beat_scheduler", lambda: uses_table(conf), "celery.beat.Scheduler"),
        ("task_queues", lambda: declared_queues(conf), None),
        ("task_default_priority", lambda: level_of(conf, conf.task_default_priority), None),
        ("result_backend", app.broker.store, "rpc://"),
    ):
        with doctor_goes_on():
            check()
            continue
        os.environ.pop(f"CELERY_{name.upper()}", None)
        conf[name] = instead
    with doctor_goes_on():
        if conf.broker_url or app.broker.find_site is None:
            app.broker.url()
        return True
    os.environ["CELERY_BROKER_URL"] = "memory://"
    return False


def _load(app: Any) -> str | None:
    """Load tasks and schedules. Return the broker's URL, or None if there is none."""
    with doctor_goes_on():
        import_tasks(app, views=True)
    with doctor_goes_on():
        app.broker.load().load()
        if uses_table(app.conf):
            entries_for_table(app.conf)
    with doctor_goes_on():
        for name, task in app.tasks.items():
            with doctor_goes_on():  # otherwise only a send refuses these
                routed(app, name, {key: getattr(task, key, None) for key in ("exchange", "queue", "routing_key")})
        return connection_of(app.leveret).broker_url()
    return None


def _lines(errors: list[Exception]) -> list[tuple[str, str]]:
    """Return the place and the text of each error."""
    return [
        (place_of(error), line)
        for error in errors
        for line in (str(error) if isinstance(error, _WITH_SENTENCES) else repr(error)).splitlines()
    ]


def _status(failures: list[str], warnings: list[str]) -> tuple[str, str]:
    if failures:
        raise ValueError("\n".join(dict.fromkeys([*failures, *warnings])))
    return ("warning", "\n".join(warnings)) if warnings else ("ok", "nothing that is refused was found")


def _of_queues(app: Any) -> tuple[str, str]:
    queues = {*declared_queues(app.conf), *(task.queue for task in app.leveret.tasks.values())}
    return _status([str(error) for queue in sorted(queues) if (error := app.broker.refusal_of_queue(queue))], [])


def examine_app(target: str, management: str | None) -> Checks:
    """Check an app and its broker. Raises ValueError if the module of `-A` has no app."""
    of_code, of_settings = list[Exception](), list[Exception]()
    app = None
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Loader)
    try:
        with setting(noted, of_code):
            with doctor_goes_on():
                app = find_app({"command": "", "app": target, "settings": {}})
            if app is None:
                raise ValueError("; ".join(place + text for place, text in _lines(of_code)))
            with setting(noted, of_settings):
                has_broker = _check_settings(app)
            url = _load(app)
            code, doubts = findings(app)
    finally:
        sys.meta_path.remove(_Loader)
    settings, scanned = [text for _, text in _lines(of_settings)], {line.partition(": ")[0] + ": " for line in code}
    code += [place + text for place, text in _lines(of_code) if place not in scanned and text not in settings]
    code += filter(None, [forgotten_tasks(app.conf)])
    queues = Checks()
    if has_broker and url and url.startswith("amqp"):
        queues.run("celery queues", lambda: _of_queues(app))
    checks = examine(url, declared_queues(app.conf), management) if has_broker and url else Checks()
    checks.found = [each for each in checks.found if each["check"] != "celery settings"] + queues.found
    others = [app.conf.status()[1]] if app.conf.ignored() else app.conf.warnings()
    checks.run("celery settings", lambda: _status(settings, others) if settings else app.conf.status())
    checks.run("celery code", lambda: _status(code, other_integrations(app.conf)))
    if doubts:
        checks.add("celery doubts", WARNING, "\n".join(doubts))
    return checks
