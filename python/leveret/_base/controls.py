"""Keeps users' text from acting on a terminal or a log: no commands, no new lines, no change of direction."""

_DIRECTIONS = (0x61C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x206A))
_CONTROLS = (*range(0x20), *range(0x7F, 0xA0), 0x2028, 0x2029, *_DIRECTIONS)
"""The same as in `src/entry/stderr_log.cpp`."""
_IN_A_LINE = {**dict.fromkeys(_CONTROLS, "?"), ord("\n"): "\\n"}
_IN_LINES = {control: "?" for control in _CONTROLS if chr(control) not in "\t\n"}
_IN_JSON = {control: f"\\u{control:04x}" for control in _CONTROLS}


def plain(text: str, *, lines: bool = False) -> str:
    """Return a text with question marks for its control characters. It is one line, unless `lines` keeps its layout."""
    return text.translate(_IN_LINES if lines else _IN_A_LINE)


def escaped(json: str) -> str:
    """Return one line of JSON with its control characters escaped. Its value stays the same."""
    return json.translate(_IN_JSON)
