"""The serializers of Celery's messages."""

from importlib import import_module
from typing import Any

from leveret.celery._imports import import_if_there

FORMATS = {
    "json": "application/json",
    "msgpack": "application/x-msgpack",
    "yaml": "application/x-yaml",
    "pickle": "application/x-python-serialize",
}
"""Those that can be written, best first. Each name is also that of its module."""
DECODED = {kind for name, kind in FORMATS.items() if name != "pickle"}
"""The content types whose decoding runs no code of the sender's choice."""


def installed() -> list[str]:
    """Return the formats whose packages are there."""
    return [name for name in FORMATS if import_if_there(name)]


def accepted(conf: Any) -> list[str]:
    """Return the installed formats of the app's `accept_content`."""
    return [name for name in installed() if {name, FORMATS[name]} & set(conf.accept_content or ["json"])]


def body_in(name: str, args: list[Any], kwargs: dict[str, Any]) -> dict[str, Any]:
    """Return the body of a job as options of kombu's `publish`. Raises TypeError if a worker could not decode it."""
    codecs = import_module("kombu.serialization")
    body = [args, kwargs, dict[str, Any]()]
    try:
        kind, encoding, data = codecs.dumps(body, name)
        if kind in DECODED:
            codecs.loads(data, kind, encoding, accept=DECODED)  # msgpack writes keys that it refuses to read
        else:
            codecs.dumps(body, "json")  # the old release may lack any other class
    except import_module("kombu.exceptions").SerializationError as error:
        raise TypeError(f"Celery cannot send its arguments ({error}); let a Leveret worker finish it") from None
    return {"body": data, "content_type": kind, "content_encoding": encoding}
