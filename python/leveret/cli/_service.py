"""What `leveret doctor` sees of the container or service that it runs in: its control group and its limits."""

import math
import os
import resource
import subprocess
from contextlib import suppress
from pathlib import Path

from leveret import _core

_LEAST_FILES = 256
"""A worker with a process for each of 64 cores, and its connections, has about so many files open."""
_TIMEOUT = 2.0


def findings(own: Path = Path("/proc/self/cgroup"), root: Path = Path("/sys/fs/cgroup")) -> tuple[list[str], list[str]]:
    """Return the limits of this process, and the problems of its set-up, each with the remedy.

    Of control groups of version 1, only the CPU quota is read: the kernel ends single processes there.

    Args:
        own: The file that names this process's control group.
        root: Where control groups are mounted.
    """
    groups = _groups(own, root)
    limits: list[str] = []
    wrong: list[str] = []
    memory = min((int(text) for text in _values(groups, "memory.max") if text.isdigit()), default=None)
    if memory is not None:
        limits.append(f"{memory / 1e6:,.0f} MB of memory")
    if "1" in _values(groups, "memory.oom.group"):
        wrong.append(
            "memory.oom.group is 1: a job that takes too much memory ends the whole worker, not only its own process; "
            "in a systemd unit set OOMPolicy=continue, for Kubernetes singleProcessOOMKill: true in the kubelet's "
            "configuration"
        )
    elif policy := _stopping_unit(own):
        wrong.append(policy)
    share = min([_core.allowed_cores(), *_quotas(own, root)])
    threads = math.ceil(share)  # as src/base/linux/cores.cpp chooses them
    limits.append(f"{share:g} of {os.cpu_count()} cores ({threads} thread{'s' if threads != 1 else ''} by default)")
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    limits.append("any number of open files" if files == resource.RLIM_INFINITY else f"{files:,} open files")
    if files != resource.RLIM_INFINITY and files < _LEAST_FILES:
        wrong.append(f"{files} open files are too few: ulimit -n 1024, or LimitNOFILE=1024 in a systemd unit")
    try:
        os.close(_core.memory_file("leveret-doctor"))
    except OSError:
        wrong.append("no worker can start; let the sandbox allow the system call memfd_create")
    return limits, wrong


def _quotas(own: Path, root: Path) -> list[float]:
    """Return the CPU quotas of this process's control groups, in cores."""
    pairs = [text.split() for text in _values(_groups(own, root), "cpu.max")]
    for group in _groups(own, root / "cpu", "cpu"):
        pairs += [_values([group], "cpu.cfs_quota_us") + _values([group], "cpu.cfs_period_us")]
    return [int(pair[0]) / int(pair[-1]) for pair in pairs if pair and pair[0].isdigit()]


def _groups(own: Path, root: Path, controller: str = "") -> list[Path]:
    """Return this process's control group and those above it, as far as they can be seen."""
    folder = root / _name(own, controller).lstrip("/")
    # A container may see a name that is the host's, and only its own group.
    folder = folder if folder.is_dir() else root
    return [folder, *(above for above in folder.parents if above == root or root in above.parents)]


def _name(own: Path, controller: str = "") -> str:
    """Return the name of this process's control group: of version 2, or of version 1 for a controller."""
    try:
        lines = own.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
    except OSError:
        return ""
    groups = (line.partition(":")[2].partition(":") for line in lines)
    return next((name for controllers, _, name in groups if controller in controllers.split(",")), "")


def _values(groups: list[Path], name: str) -> list[str]:
    found: list[str] = []
    for group in groups:
        with suppress(OSError):  # the root has no limits, and a container may not be shown them
            found.append((group / name).read_text(encoding="ascii").strip())
    return found


def _stopping_unit(own: Path) -> str:
    """Return the problem of this process's systemd unit. The text is empty if there is no problem or no unit."""
    unit = _name(own).rpartition("/")[2]
    if not unit.endswith(".service") or unit.startswith("user@"):
        return ""
    command = ["systemctl", "show", "--property=OOMPolicy", "--value", unit]
    try:
        answer = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT, check=False)  # noqa: S603 - its name is the kernel's
    except OSError, subprocess.TimeoutExpired:
        return ""
    if answer.stdout.strip() != "stop":
        return ""
    return (
        f"systemd stops {unit} when a job takes too much memory: set OOMPolicy=continue in [Service] "
        f"(systemctl edit {unit})"
    )
