"""C++ plugins and programs that several tests use. Each is compiled once, for all test processes and later runs."""

from __future__ import annotations

import fcntl
import hashlib
import os
from typing import TYPE_CHECKING

from support.paths import ROOT
from support.processes import leveret

if TYPE_CHECKING:
    from pathlib import Path

CACHE = ROOT / "build/test-programs"
_INPUTS = (ROOT / "python/leveret/cli/build.py", ROOT / "python/leveret/cli/config.py")
"""They decide the compiler's options."""


def compiled(source: Path, *, exe: bool = False) -> Path:
    """Return what `leveret build` makes of a source that includes only public headers. Do not change that file."""
    digest = hashlib.sha256(f"{exe} {os.environ.get('CXX')}".encode())
    for file in (source, *_INPUTS, *sorted(ROOT.glob("include/leveret/*"))):
        digest.update(file.read_bytes())
    folder = CACHE / digest.hexdigest()[:16]
    folder.mkdir(parents=True, exist_ok=True)
    built = folder / (source.stem if exe else f"{source.stem}.so")
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not built.exists():
            partial = built.with_stem("partial")
            leveret("build", *(["--exe"] if exe else []), source, "-o", partial)
            partial.rename(built)
    return built
