"""A search service for notes. It calls two costly things: a model that wants many texts, and an API that counts tokens.

    python examples/search/search.py

- `changed` is called after each edit. With `replace=True`, only the latest text of a note is indexed.
- `ingest` is a workflow. Its children embed the note's paragraphs, and summarize it.
- `embed` is a batch task: paragraphs of all notes of a tenant share calls of the model.
- `summarize` has a limit in tokens for each tenant. If the API refuses all the same, the whole tenant waits.
- `change_plan` gives a tenant another number of tokens. It holds for summaries that already wait, too.

`Model` and `Api` stand for yours. The broker is LEVERET_URL, or a SQLite file.
"""

from __future__ import annotations

import math
import re
import zlib
from dataclasses import dataclass

import leveret

QUIET = 1.0
"""Seconds without an edit after which a note is indexed."""
TOKENS_A_MINUTE = 90_000
"""For a tenant without a plan."""
PLANS = {"team": 300_000, "business": 1_000_000}

app = leveret.App(defaults={"queue": "search"})


class Model:
    """Embeds texts as bags of words."""

    def __init__(self) -> None:
        """Make it."""
        self.calls: list[int] = []

    def encode(self, texts: list[str]) -> list[list[float]]:
        """Return a vector of length 1 for each text."""
        self.calls.append(len(texts))
        vectors = [[0.0] * 256 for _ in texts]
        for text, vector in zip(texts, vectors, strict=True):
            for word in re.findall(r"\w+", text.lower()):
                vector[zlib.crc32(word.encode()) % len(vector)] += 1
        return [[each / (math.hypot(*vector) or 1) for each in vector] for vector in vectors]


class TooManyRequestsError(Exception):
    """HTTP 429."""

    retry_after = 0.5


class Api:
    """Summarizes texts, and refuses its first request."""

    def __init__(self) -> None:
        """Make it."""
        self.refusals = [TooManyRequestsError()]

    def summarize(self, text: str) -> str:
        """Return the first sentence."""
        if self.refusals:
            raise self.refusals.pop()
        return text.partition(".")[0]


model, api = Model(), Api()


@dataclass
class Paragraph:
    """What one job of `embed` gets."""

    tenant: str
    text: str


@dataclass
class Entry:
    """A note in the index."""

    summary: str
    vectors: list[list[float]]


@app.batch_task(size=64, wait=0.2, group_by="tenant")
def embed(paragraphs: list[Paragraph]) -> list[list[float]]:
    """Embed paragraphs of one tenant."""
    return model.encode([each.text for each in paragraphs])


@app.task(limit=leveret.at_most(TOKENS_A_MINUTE, per=60, key="tenant", cost="tokens", name="api"))
def summarize(tenant: str, text: str, tokens: int) -> str:  # noqa: ARG001 - the limit reads them
    """Ask the API."""
    try:
        return api.summarize(text)
    except TooManyRequestsError as refusal:
        raise leveret.RetryAfter(refusal.retry_after, charged=False, hold_limit=True) from None


@app.task(unique_until="start", idempotency_key="note")
def ingest(tenant: str, note: int, text: str) -> Entry:  # noqa: ARG001 - it is the key
    """Make a note's entry. It holds no thread while its children run."""
    job = leveret.current_job()
    vectors = job.start("vectors", (embed.args(Paragraph(tenant, each)) for each in text.split("\n\n")))
    summary = job.call("summary", summarize.args(tenant, text, tokens=len(text) // 4))
    return Entry(summary, list(vectors.results()))


def changed(tenant: str, note: int, text: str) -> leveret.Job[Entry]:
    """Index a note when its edits have stopped."""
    return ingest.options(delay=QUIET, replace=True).send(tenant, note, text)


def change_plan(tenant: str, plan: str | None) -> None:
    """Put a tenant on a plan, or on none. The broker keeps the number, so workers need no restart."""
    if plan is None:
        app.reset_limit("api", key=tenant)
    else:
        app.set_limit("api", PLANS[plan], key=tenant)


def main() -> None:
    """Type three notes word by word, index them in a worker of this program, and search."""
    notes = [
        "Hares sleep in a form.\n\nThey dig no burrows.\n\nA young hare is a leveret.",
        "Rabbits live in warrens.\n\nTheir young are born blind.",
        "Invoices are due in May.\n\nSend them by mail.",
    ]
    change_plan("acme", "team")
    edits = [(note, text[: end.end()]) for note, text in enumerate(notes) for end in re.finditer(r"\S+", text)]
    jobs = {note: changed("acme", note, text) for note, text in edits}
    with app.worker(threads=2):
        index = [job.result(timeout=60) for job in jobs.values()]
    print(f"{len(edits)} edits of {len(index)} notes; {sum(model.calls)} paragraphs in calls of {model.calls}")
    (question,) = model.encode(["what is a young hare"])

    def score(entry: Entry) -> float:
        return max(sum(a * b for a, b in zip(question, vector, strict=True)) for vector in entry.vectors)

    print("the best note:", max(index, key=score).summary)


if __name__ == "__main__":
    with app:
        main()
