"""The description of the package on PyPI: README.md, whose links to files of the repository would not work there.

pyproject.toml names this module as a provider of metadata.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping

RELATIVE = re.compile(r"(?P<image>!?)\[(?P<text>[^\]]*)\]\((?![a-z]+:|#)(?P<path>[^)]+)\)")


def description(readme: str, repository: str | None, version: str) -> str:
    """Return the text with links to the version's tag on GitHub. Without a repository, it only names the files."""

    def replace(link: re.Match[str]) -> str:
        image, text, path = link.groups()
        if repository is None:
            return "" if image else f"{text} (`{path}`)"
        return f"{image}[{text}]({repository.rstrip('/')}/{'raw' if image else 'blob'}/v{version}/{path})"

    return RELATIVE.sub(replace, readme)


def dynamic_metadata(_settings: Mapping[str, Any], project: Mapping[str, Any]) -> dict[str, Any]:
    """Return the field `readme`. The build calls this in the directory of pyproject.toml."""
    readme = Path("README.md").read_text(encoding="utf-8")
    text = description(readme, project.get("urls", {}).get("Repository"), project["version"])
    return {"readme": {"content-type": "text/markdown", "text": text}}
