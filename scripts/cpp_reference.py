"""Write the C++ reference: the public declarations of include/leveret with their `///` comments, as Markdown.

mkdocs.yml names this file as a hook. It reads only the C++ that these headers use, as clang-format lays it out.
"""

from __future__ import annotations

import re
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

INCLUDE = Path(__file__).resolve().parent.parent / "include/leveret"
HEADERS = "worker task_set limit batch context outcome arg args producer job error kinds fields texts json testing"
"""In the order of the page. The other headers have no public names, apart from version numbers."""

DETAIL = re.compile(r"^namespace detail \{$.*?^\}  // namespace detail$", re.MULTILINE | re.DOTALL)
MACRO = re.compile(r"^#define (\w+\(.*?\))(?:.*\\\n)*.*$", re.MULTILINE)
NOISE = re.compile(
    r'^(#|(inline )?namespace |\}  // namespace).*$|^extern "C" \{$[^}]*\}'
    r"|LEVERET_(HIDDEN|VISIBLE_TYPE) |\[\[nodiscard\]\] |\binline |detail::untyped = detail::untyped::yes, ",
    re.MULTILINE,
)
PART = re.compile(r"""//.*|"(?:\\.|[^"\\])*"|(?<!\w)'(?:\\.|[^'\\])'|\b(?:public|private):|\w+|\s+|.""")
CLASS = re.compile(r"(?:template <.*>\s+)?(?:enum class|class|struct) (\w+)")
INTERNAL = re.compile(r"\bdetail::|\bleveret_[a-z]|= delete|^class \w+;|^using \w+::")
"""Declarations that programs cannot use: they name internal types or those of the C ABI."""


class Declaration(NamedTuple):
    """A function, type or data member, without its body."""

    code: str
    comment: str
    members: list[Declaration]

    @property
    def name(self) -> str:
        """Its name, without the namespace."""
        found = CLASS.match(self.code) or re.search(r"(\w+)\(", self.code)
        return found[1] if found else self.code


def declarations(header: Path) -> list[Declaration]:
    """Return the public declarations of a header."""
    text = header.read_text().partition("#pragma once")[2]
    text = re.sub(r"^(.*;) +///< (.*)$", r"/// \2\n\1", text, flags=re.MULTILINE)
    text = NOISE.sub("", MACRO.sub(r"\1;", DETAIL.sub("", text)))
    return list(_scope(iter(PART.findall(text)), public=True))


def _scope(parts: Iterator[str], *, public: bool) -> Iterator[Declaration]:
    """Read declarations up to the end of a class, or of the file."""
    code = comment = ""
    for part in parts:
        if part == "}":
            return
        if part in ("public:", "private:"):
            public = part == "public:"
        elif part.startswith("//"):
            comment += f"{part[4:]}\n" if part.startswith("///") else ""
        elif part == ";" or (part == "{" and (CLASS.match(code.strip()) or _has_body(code))):
            found = _declaration(code.strip(), comment, parts if part == "{" else None)
            if public and found.code and not INTERNAL.search(found.code + part):
                yield found
            code = comment = ""
        else:
            code += part + (_braces(parts) if part == "{" else "")


def _has_body(code: str) -> bool:
    """Tell whether a brace after this code opens a function's body, and not a value."""
    return "(" in code and code.count("(") == code.count(")")


def _braces(parts: Iterator[str]) -> str:
    """Read up to the closing brace, and return the text with it."""
    text = ""
    for part in parts:
        text += part + (_braces(parts) if part == "{" else "")
        if part == "}":
            break
    return text


def _declaration(code: str, comment: str, body: Iterator[str] | None) -> Declaration:
    """Make a declaration. Its body is read, and kept if programs use it."""
    code = re.sub(r"\s+", " ", code)
    if body is None:
        return Declaration(code, comment, [])
    if code.startswith("enum"):
        return Declaration(f"{code} {{{re.sub(r' = LEVERET_[A-Z_]+', '', _braces(body))}", comment, [])
    if CLASS.match(code):
        return Declaration(code, comment, list(_scope(body, public=code.split(">")[-1].split()[0] == "struct")))
    _braces(body)
    return Declaration(code.partition(" : ")[0], comment, [])


def _prose(comment: str) -> str:
    """Return a comment as Markdown. `job<T>` outside of code would be taken for HTML."""
    return re.sub(r"^    .*|`[^`]*`|(<)", lambda found: "&lt;" if found[1] else found[0], comment, flags=re.MULTILINE)


def _markdown(declared: Declaration) -> str:
    """Return a declaration with its comment, and those of its members."""
    lines = re.sub(r"^(template <.*?>) ", "\\1\n", declared.code).splitlines()
    code = "\n".join(textwrap.fill(line, 80, subsequent_indent="    ") if "(" in line else line for line in lines)
    text = f"```cpp\n{code}\n```\n\n{_prose(declared.comment)}\n"
    if not declared.members:
        return text
    members = "".join(_markdown(each) for each in declared.members)
    members = re.sub(r"```\n+```cpp\n(?=(?:(?!```).*\n)*```\n+(```|\Z))", "", members)  # join those without comments
    return f'{text}!!! abstract "Members of {declared.name}"\n\n{textwrap.indent(members, "    ")}'


def reference() -> str:
    """Return the reference for all headers."""
    text = ""
    for name in HEADERS.split():
        header = INCLUDE / f"{name}.hpp"
        comment = re.sub(r"^/// ?", "", header.read_text().partition("#pragma once")[0], flags=re.MULTILINE)
        text += f"\n## leveret/{header.name}\n\n{_prose(comment)}\n"
        for each in declarations(header):
            text += f"### {each.name}\n\n{_markdown(each)}"
    return text


def on_page_markdown(markdown: str, page: Any, **_others: Any) -> str:
    """Add the reference to its page. mkdocs calls this for each page."""
    return markdown + reference() if page.file.src_uri == "reference/cpp-api.md" else markdown
