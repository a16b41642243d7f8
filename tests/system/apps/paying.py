"""Jobs that run until the file `go` exists, for the tests of workers that only seem dead."""

import time
from pathlib import Path

import leveret


def note(text: str) -> None:
    """Append a line."""
    with Path("notes").open("a") as notes:
        notes.write(f"{text}\n")


class Ends(leveret.Middleware):
    """Notes each end."""

    def ended(self, job: leveret.EndedJob) -> None:
        """Note the job's state."""
        note(f"{job.args[0]} {job.state}")


app = leveret.App(middleware=[Ends()])


def work(name: str) -> str:
    """Wait for the file. The job "retried" then fails once."""
    note(name)
    while not Path("go").exists():
        time.sleep(0.05)
    if name == "retried" and leveret.current_job().retry_count == 0:
        raise ArithmeticError(name)
    return name


app.task(name="plain")(work)
app.task(name="pay", max_crashes=1, max_retries=1, backoff=0.01)(work)
app.task(name="limited", max_crashes=1, limit=leveret.at_most(1))(work)
