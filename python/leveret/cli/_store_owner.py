"""What `leveret setup` and `leveret doctor` say about the virtual host whose jobs a SQL store keeps."""

from leveret import _core
from leveret._admin.brokers import kind_of
from leveret._admin.queues.workers import workers
from leveret._admin.wording import first_of
from leveret.cli import _common

_NAMED = 3
_KEEPS = "the store keeps the retries, delayed jobs and dead jobs of this virtual host"


def has_sql_store(url: str) -> bool:
    """Tell whether a RabbitMQ URL names a SQLite or PostgreSQL store."""
    return kind_of(_core.split_results(url)[1]) in {"sqlite", "postgresql"}


def status(url: str) -> tuple[str, str]:
    """Return the status and what was found."""
    owner = _core.other_owner(url)
    if owner is None:
        return _of_workers(url)
    if owner:
        return "warning", (
            f"the store keeps the jobs of the {owner}, so retries, delayed jobs and dead jobs of this one stay in "
            "RabbitMQ; give it a store of its own, or run leveret setup --take-store if the other one is gone"
        )
    return "warning", (
        "retries, delayed jobs and dead jobs stay in RabbitMQ, where a kill can leave two copies of a job, because the "
        "store is of an earlier release or two virtual hosts use it; upgrade all programs, give each virtual host its "
        "own store, and run leveret setup"
    )


def _of_workers(url: str) -> tuple[str, str]:
    with _common.connected(url) as client:
        without = [worker.name for worker in workers(client) if not worker.begins]
    if not without:
        return "ok", _KEEPS
    return "warning", (
        f"{_KEEPS}, and these workers do not read it: {first_of(without, _NAMED)}; add results= to their URL, or "
        "upgrade them"
    )


def set_up(url: str, *, take: bool) -> str:
    """Give the store to the URL's virtual host, unless another one has it and may keep it. Return what holds now."""
    if take or not _core.other_owner(url):
        _core.other_owner(url, take=True)
    return status(url)[1]
