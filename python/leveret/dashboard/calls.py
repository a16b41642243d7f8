"""A job's arguments, headers and result as texts: a browser would round large integers."""

import json
import re
from typing import Any, cast

from leveret._admin.jobs.calls import named
from leveret._admin.wording import shortened

_SHORT = 120
"""Characters of arguments in a list."""
_LINE = 100
"""Characters beyond which a value takes several lines."""
_TRACE = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-.*")


def with_texts(answer: dict[str, Any], trace_url: str | None) -> dict[str, Any]:
    """Add to an answer the texts that the page shows of its jobs. Hidden values must have been removed."""
    for job in answer["jobs"] if "searched" in answer else ():
        pairs = named(job["arguments"], job["parameters"])
        call = ", ".join(("" if name is None else f"{name}=") + _json(value) for name, value in pairs)
        job["call"], job["arguments"] = shortened(call, _SHORT), shortened(_json(job["arguments"]), _SHORT)
        del job["headers"], job["parameters"]
    if "has_steps" in answer:  # one job
        texts = {"result": _readable(answer["result"])} if "result" in answer else {}
        if answer.get("headers"):
            texts["headers"] = _readable(answer["headers"])
        if answer.get("parameters") is not None:
            pairs = named(answer["arguments"], answer["parameters"])
            texts["arguments"] = "\n".join(
                ("" if key is None else f"{key} = ") + _readable(each) for key, each in pairs
            )
        answer |= {"texts": texts} | _trace(answer.get("headers"), trace_url)
    return answer


def _trace(headers: object, url: str | None) -> dict[str, str | None]:
    parent = cast("dict[str, Any]", headers).get("traceparent") if isinstance(headers, dict) else None
    found = _TRACE.fullmatch(parent) if isinstance(parent, str) else None
    return {"trace": found[1], "trace_url": url and url.replace("{trace_id}", found[1])} if found else {}


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


def _readable(value: object) -> str:
    line = _json(value)
    return line if len(line) <= _LINE else json.dumps(value, ensure_ascii=False, indent=2)
