"""The model of the part `calls`: answers lists of texts with their vectors, on the socket whose number it is given.

It has a process of its own, because ONNX Runtime has no build for Leveret's Python.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from multiprocessing.connection import Connection

import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"


class Model:
    """The model and its tokenizer, on one thread."""

    def __init__(self) -> None:
        """Load both, and download them the first time."""
        tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
        tokenizer.padding = None
        self._tokenizer = tokenizer.compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        self._session = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)

    def embed(self, batch: list[str]) -> list[list[float]]:
        """Return a vector for each text."""
        tokens = [self._tokenizer.encode(text).ids for text in batch]
        width = max(map(len, tokens))
        inputs = {
            "input_ids": [ids + [0] * (width - len(ids)) for ids in tokens],
            "attention_mask": [[1] * len(ids) + [0] * (width - len(ids)) for ids in tokens],
            "token_type_ids": [[0] * width for _ in tokens],
        }
        states = self._session.run(None, inputs)[0]
        return [state[: len(ids)].mean(axis=0).tolist() for state, ids in zip(states, tokens, strict=True)]


def main() -> None:
    """Answer until the caller has ended. The first, empty answer says that the model is loaded."""
    model = Model()
    caller: Connection[list[list[float]], list[str]] = Connection(int(sys.argv[1]))
    with caller, suppress(EOFError, ConnectionError):
        caller.send([])
        while True:
            caller.send(model.embed(caller.recv()))


if __name__ == "__main__":
    main()
