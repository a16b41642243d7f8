"""What the workers of the part `calls` compute, and their notes of it. As a program, it is the plain loop."""

from __future__ import annotations

import functools
import os
import random
import sys
import time
from pathlib import Path
from typing import Any

MODEL = "Xenova/all-MiniLM-L6-v2"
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
def _model() -> tuple[Any, Any]:
    import onnxruntime  # noqa: PLC0415 - only some rows have these packages
    from huggingface_hub import hf_hub_download  # noqa: PLC0415
    from tokenizers import Tokenizer  # noqa: PLC0415

    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.padding = None
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    return tokenizer.compile(), onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)


def embed(batch: list[str]) -> list[list[float]]:
    """Return a vector for each text. Loading the model is not part of the noted time."""
    tokenizer, session = _model()
    began = time.monotonic()
    tokens = [tokenizer.encode(text).ids for text in batch]
    width = max(map(len, tokens))
    inputs = {
        "input_ids": [ids + [0] * (width - len(ids)) for ids in tokens],
        "attention_mask": [[1] * len(ids) + [0] * (width - len(ids)) for ids in tokens],
        "token_type_ids": [[0] * width for _ in tokens],
    }
    states = session.run(None, inputs)[0]
    vectors = [state[: len(ids)].mean(axis=0).tolist() for state, ids in zip(states, tokens, strict=True)]
    note(len(batch), began)
    return vectors


if __name__ == "__main__":
    everything = texts(int(sys.argv[1]))
    for start in range(0, len(everything), SIZE):
        embed(everything[start : start + SIZE])
