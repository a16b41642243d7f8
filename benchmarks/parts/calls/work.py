"""What the workers of the part `calls` compute, and their notes of it. As a program, it is the plain loop."""

from __future__ import annotations

import functools
import os
import random
import subprocess
import sys
import time
from multiprocessing import Pipe
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from multiprocessing.connection import Connection

SIZE = 32
WAIT = 0.02
WORDS = "a young hare is born with fur and open eyes in a shallow nest of grass where it hides until dusk".split()  # noqa: SIM905 - a sentence


def texts(count: int) -> list[str]:
    """Return short questions, the same ones each time."""
    chance = random.Random(0)  # noqa: S311 - no secret
    return [" ".join(chance.choices(WORDS, k=8)) for _ in range(count)]


def note(jobs: int, began: float) -> None:
    """Note a call that ends now."""
    with Path(os.environ["BENCH_CALLS"]).open("a") as calls:
        calls.write(f"{jobs} {began} {time.monotonic()}\n")


@functools.cache
def _model() -> Connection[list[str], list[list[float]]]:
    """Start model.py, and wait until it has loaded the model. It ends with this process."""
    ours, theirs = Pipe()
    command = [os.environ["BENCH_MODEL_PYTHON"], str(Path(__file__).with_name("model.py")), str(theirs.fileno())]
    with theirs:
        subprocess.Popen(command, pass_fds=[theirs.fileno()])
    ours.recv()
    return ours


def embed(batch: list[str]) -> list[list[float]]:
    """Return a vector for each text. Loading the model is not part of the noted time."""
    model = _model()
    began = time.monotonic()
    model.send(batch)
    vectors = model.recv()
    note(len(batch), began)
    return vectors


if __name__ == "__main__":
    everything = texts(int(sys.argv[1]))
    for start in range(0, len(everything), SIZE):
        embed(everything[start : start + SIZE])
