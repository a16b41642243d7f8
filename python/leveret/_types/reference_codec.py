"""A strict decoder of job lines in Python, written independently of the one in C++.

Both must accept and refuse the same lines. The examples in `contracts/` and a fuzz test check this.
`contracts/README.md` has the rules, and says which fault is reported if a line has several.

It uses the standard library only. All functions are pure, so any thread may call them.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import math
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, TypeGuard

if TYPE_CHECKING:
    from collections.abc import Mapping

MAX_LINE_BYTES: Final = 64 << 20
MAX_NAME_BYTES: Final = 255
MAX_DEPTH: Final = 128
MAX_RETRY_COUNT: Final = 1_000_000
MAX_RETRIES: Final = (1 << 31) - 1
MAX_DEADLINE_MS: Final = (1 << 53) - 1

RESERVED: Final = ("key", "then")
OPTIONAL: Final = (
    "id",
    "args",
    "kwargs",
    "max_retries",
    "retries_of_task",
    "checked",
    "deadline_ms",
    "hard_limit_ms",
    "soft_limit_ms",
    "expires_at",
    "errors",
    "value_types",
    "headers",
    *RESERVED,
)

SIGNED_HEADERS: Final = ("x-leveret-suspect", "x-leveret-crashes", "x-leveret-unknown-since")
CLAIM_HEADER: Final = "x-leveret-once"
SIGNED_IF_THERE: Final = (
    "x-leveret-shards",
    "x-leveret-ended",
    "x-leveret-max-crashes",
    "x-leveret-permit",
    "x-leveret-steps",
)

_MAX_REWRITTEN_BYTES: Final = MAX_LINE_BYTES + (32 << 10)
_MAX_NOTICE_BYTES: Final = 129 << 20
_NOTICE: Final = re.compile(rb'(?:\{"id":[^,]*,|.)"task":"leveret\.ended",', re.DOTALL)
_LOWEST: Final = -(1 << 63)
_HIGHEST: Final = (1 << 64) - 1
_INTEGER_DIGITS: Final = 20
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
# A string, with or without its end, or a bracket outside strings. It is possessive, so it never backtracks.
_STRING_OR_BRACKET: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+\\?+(?:"|\Z)|[\[\]{}]', re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(?:u([0-9A-Fa-f]{4})|.)", re.DOTALL)


class Refused(ValueError):  # noqa: N818 - the line is wrong, not the program
    """A line that the contract refuses.

    Attributes:
        reason: The fault's name in the contract, such as `duplicate_key`.
        text: What is wrong and where, for people.
    """

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(f"{reason}: {text}")
        self.reason = reason
        self.text = text


@dataclass(frozen=True, slots=True)
class Line:
    """A decoded line.

    Attributes:
        foreign: Whether the object has no `task`. A default task then gets `whole`.
        whole: The whole object.
        task: The task's name. Empty for a foreign object.
        id: The id in the line, or the label of a foreign object. Empty if there is none.
        retry_count: How many attempts failed before this one.
        max_retries: The job's own limit of retries, or None.
        deadline_ms: Milliseconds in which an attempt should finish, or None.
        hard_limit_ms: Milliseconds after which the process of an attempt is killed, or None.
        soft_limit_ms: Milliseconds after which a Python handler is interrupted, or None.
        expires_at: Milliseconds since 1970 after which the job does not start, or None.
        args: Positional arguments.
        kwargs: Named arguments.
        errors: Earlier failed attempts, oldest first.
        value_types: The types of arguments that JSON cannot express, such as dates.
        headers: Values that the sender's application added to the job.
    """

    foreign: bool
    whole: dict[str, Any]
    task: str = ""
    id: str = ""
    retry_count: int = 0
    max_retries: int | None = None
    deadline_ms: int | None = None
    hard_limit_ms: int | None = None
    soft_limit_ms: int | None = None
    expires_at: int | None = None
    args: list[Any] = field(default_factory=list[Any])
    kwargs: dict[str, Any] = field(default_factory=dict[str, Any])
    errors: list[Any] = field(default_factory=list[Any])
    value_types: dict[str, Any] = field(default_factory=dict[str, Any])
    headers: dict[str, Any] = field(default_factory=dict[str, Any])


def split_lines(body: bytes) -> list[bytes]:
    r"""Split the body of a message into lines without `\n`. The last newline is optional."""
    lines = body.split(b"\n")
    if not lines[-1]:
        lines.pop()
    return lines


def decode_line(line: bytes) -> Line:
    r"""Decode one line without its `\n`. One `\r` at the end is ignored.

    Raises:
        Refused: If the line breaks the contract. The contract defines which of several faults is reported.
    """
    line = line.removesuffix(b"\r")
    if not line:
        raise Refused("empty_line", "the line is empty; a line is one JSON object")
    if line.startswith(_BYTE_ORDER_MARK):
        raise Refused("byte_order_mark", "the line begins with a byte order mark; write UTF-8 without one")
    most = _MAX_REWRITTEN_BYTES if line.startswith(b'{"id":') else MAX_LINE_BYTES
    if _NOTICE.match(line):
        most = _MAX_NOTICE_BYTES
    if len(line) > most:
        raise Refused("too_long", f"the line is longer than {most} bytes; send a reference to the data instead")
    try:
        text = line.decode("utf-8")
    except UnicodeDecodeError as error:
        raise Refused("not_utf8", f"the line is not valid UTF-8 ({error}); encode it as UTF-8") from error
    if _nesting(line) > MAX_DEPTH:
        raise Refused("too_deep", f"nested deeper than {MAX_DEPTH} levels; flatten the arguments")
    if b"\n" in line:
        raise Refused("not_json", "a line feed within the line; write a job without line breaks")
    whole = _Profile().parse(text)
    if not _is_object(whole):
        raise Refused("not_object", "the line is JSON, but not an object; a job is one JSON object")
    return _job(whole) if "task" in whole else _foreign(whole)


def signature(  # noqa: PLR0913 - all that is signed
    key: str,
    secret: str,
    *,
    id: str,  # noqa: A002 - the word for it everywhere else
    queue: str,
    reply: str = "",
    body: bytes,
    headers: Mapping[str, str] | None = None,
) -> str:
    """Return the header `x-leveret-signature` of a message. `key` is the id of the secret, and `reply` may be empty."""
    said = headers or {}
    fields = (
        b"leveret-message-1",
        id.encode(),
        re.sub(
            r"(\.priority\.(high|low))?(\.with-permit|\.strict-order)?(\.suspects|\.over-1mib)?$", "", queue
        ).encode(),
        reply.encode(),
        *(said.get(name, "").encode() for name in SIGNED_HEADERS),
        *([said[CLAIM_HEADER].encode()] if CLAIM_HEADER in said else []),
        *(text.encode() for name in SIGNED_IF_THERE if name in said for text in (name, said[name])),
        body,
    )
    signed = b"".join(len(each).to_bytes(8, "big") + each for each in fields)
    return f"{key}:{hmac.new(secret.encode(), signed, hashlib.sha256).hexdigest()}"


def _is_object(value: Any) -> TypeGuard[dict[str, Any]]:
    return isinstance(value, dict)


def _nesting(line: bytes) -> int:
    """Return how deeply brackets outside strings are nested. This works for invalid JSON too."""
    if line.count(b"[") + line.count(b"{") <= MAX_DEPTH:
        return 0  # cannot be too deep
    depth = deepest = 0
    for match in _STRING_OR_BRACKET.finditer(line):
        first = line[match.start()]
        if first in b"[{":
            depth += 1
            deepest = max(deepest, depth)
        elif first in b"]}":
            depth -= 1
    return deepest


class _Profile:
    """Parses a line with `json`, and refuses what that accepts although the contract does not.

    Errors of syntax are reported before numbers out of range, and these before duplicate keys. So the hooks only note
    what they find, and `parse` reports it.
    """

    def __init__(self) -> None:
        self.out_of_range = ""
        self.duplicate: str | None = None

    def parse(self, text: str) -> Any:
        self._refuse_lone_surrogates(text)
        try:
            value = json.loads(
                text,
                parse_int=self._integer,
                parse_float=self._real,
                parse_constant=self._constant,
                object_pairs_hook=self._object,
            )
        except json.JSONDecodeError as error:
            raise Refused("not_json", f"not valid JSON: {error}") from error
        if self.out_of_range:
            raise Refused("number_range", f"{self.out_of_range}; send it as a string")
        if self.duplicate is not None:
            raise Refused(
                "duplicate_key", f"the key {self.duplicate[:64]!r} appears twice in one object; keep one of them"
            )
        return value

    @staticmethod
    def _refuse_lone_surrogates(text: str) -> None:
        r"""Refuse `\ud800` without its other half. `json` accepts it, but the string cannot be written as UTF-8.

        This reads all escapes as if they were in strings. Outside strings, a backslash is an error anyway.
        """
        if "\\ud" not in text and "\\uD" not in text:
            return
        awaited = -1  # where the second half must begin
        for match in _ESCAPE.finditer(text):
            unit = int(match[1], 16) if match[1] else 0
            low = 0xDC00 <= unit <= 0xDFFF  # noqa: PLR2004 - the range of second halves
            if low != (match.start() == awaited) or (awaited >= 0 and not low):
                break
            awaited = match.end() if 0xD800 <= unit <= 0xDBFF else -1  # noqa: PLR2004 - the range of first halves
        else:
            if awaited < 0:
                return
        raise Refused("not_json", "a surrogate without its other half")

    def _integer(self, digits: str) -> int:
        # Checks the length first, because Python does not convert more than 4,300 digits.
        value = int(digits) if len(digits) <= _INTEGER_DIGITS else _HIGHEST + 1
        if not _LOWEST <= value <= _HIGHEST:
            self.out_of_range = "an integer outside -2^63 to 2^64-1"
        return value

    def _real(self, digits: str) -> float:
        value = float(digits)
        if math.isinf(value):
            self.out_of_range = "a number too large for a double"
        return value

    @staticmethod
    def _constant(name: str) -> Any:
        raise Refused("not_json", f"{name} is not JSON; use null or a string")

    def _object(self, pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        members = dict(pairs)
        if len(members) != len(pairs) and self.duplicate is None:
            seen: set[str] = set()
            for key, _ in pairs:
                if key in seen:
                    self.duplicate = key
                    break
                seen.add(key)
        return members


def _job(whole: dict[str, Any]) -> Line:
    # For an optional field, null means the same as no field, because many encoders write null for missing values.
    given = {name: whole[name] for name in OPTIONAL if whole.get(name) is not None}
    for name in RESERVED:
        if name in given:
            raise Refused(
                "unsupported_field",
                f'the field "{name}" is reserved and not implemented; leave it out or use a newer worker',
            )
    return Line(
        foreign=False,
        whole=whole,
        task=_name(whole, "task"),
        id=_name(given, "id") if "id" in given else "",
        retry_count=_integer(whole, "retry_count", 0, MAX_RETRY_COUNT),
        max_retries=_integer(given, "max_retries", 0, MAX_RETRIES) if "max_retries" in given else None,
        deadline_ms=_integer(given, "deadline_ms", 1, MAX_DEADLINE_MS) if "deadline_ms" in given else None,
        hard_limit_ms=_integer(given, "hard_limit_ms", 1, MAX_DEADLINE_MS) if "hard_limit_ms" in given else None,
        soft_limit_ms=_integer(given, "soft_limit_ms", 1, MAX_DEADLINE_MS) if "soft_limit_ms" in given else None,
        expires_at=_integer(given, "expires_at", 0, MAX_DEADLINE_MS) if "expires_at" in given else None,
        args=_array(given, "args"),
        kwargs=_object(given, "kwargs"),
        errors=_array(given, "errors"),
        value_types=_object(given, "value_types"),
        headers=_object(given, "headers"),
    )


def _foreign(whole: dict[str, Any]) -> Line:
    label = whole.get("id")
    if isinstance(label, int) and not isinstance(label, bool):
        label = str(label)
    if not isinstance(label, str) or len(label.encode()) > MAX_NAME_BYTES:
        label = ""
    retry_count = 0
    if whole.get("retry_count") is not None:
        retry_count = _integer(whole, "retry_count", 0, MAX_RETRY_COUNT)
    return Line(foreign=True, whole=whole, id=label, retry_count=retry_count)


def _bad(name: str, expected: str) -> Refused:
    return Refused("bad_field", f'the field "{name}" must be {expected}')


def _integer(fields: dict[str, Any], name: str, low: int, high: int) -> int:
    value = fields.get(name)
    if not isinstance(value, int) or isinstance(value, bool) or not low <= value <= high:
        raise _bad(name, f"an integer from {low} to {high}")
    return value


def _name(fields: dict[str, Any], name: str) -> str:
    value = fields.get(name)
    if not isinstance(value, str) or not 1 <= len(value.encode()) <= MAX_NAME_BYTES:
        raise _bad(name, f"a string of 1 to {MAX_NAME_BYTES} bytes")
    return value


def _array(fields: dict[str, Any], name: str) -> list[Any]:
    value: list[Any] = fields.get(name, [])
    if type(value) is not list:
        raise _bad(name, "an array")
    return value


def _object(fields: dict[str, Any], name: str) -> dict[str, Any]:
    value: dict[str, Any] = fields.get(name, {})
    if type(value) is not dict:
        raise _bad(name, "an object")
    return value
