"""What `leveret doctor` reads of control groups, in folders like the kernel's, and of a SQLite file's owners."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

import pytest
from leveret.cli import _service, doctor

if TYPE_CHECKING:
    from pathlib import Path

SERVICE = "system.slice/leveret-worker@work.service"


@pytest.fixture
def groups(tmp_path: Path) -> Path:
    """The root of control groups, with a service of 512 MiB in it."""
    (tmp_path / SERVICE).mkdir(parents=True)
    (tmp_path / SERVICE / "memory.max").write_text(f"{512 << 20}\n")
    (tmp_path / "own").write_text(f"0::/{SERVICE}\n")
    for group in (SERVICE, "system.slice"):
        (tmp_path / group / "memory.oom.group").write_text("0\n")
        (tmp_path / group / "cpu.max").write_text("max 100000\n")
    return tmp_path


def look(groups: Path) -> tuple[str, str]:
    """Return limits and findings, each as one text."""
    limits, wrong = _service.findings(groups / "own", groups)
    return ", ".join(limits), "; ".join(wrong)


def test_a_sound_service_has_limits_and_no_findings(groups: Path) -> None:
    limits, wrong = look(groups)
    assert "537 MB of memory" in limits
    assert "open files" in limits
    assert not wrong


@pytest.mark.parametrize("group", [SERVICE, "system.slice"])
def test_a_group_that_the_kernel_ends_as_a_whole_is_named_with_what_helps(groups: Path, group: str) -> None:
    (groups / group / "memory.oom.group").write_text("1\n")
    _, wrong = look(groups)
    assert "memory.oom.group is 1" in wrong
    assert "OOMPolicy=continue" in wrong
    assert "singleProcessOOMKill: true" in wrong


def test_a_container_that_sees_its_own_group_alone_is_looked_at(groups: Path) -> None:
    (groups / "own").write_text("0::/../../kubepods/pod1\n")
    (groups / "memory.oom.group").write_text("1\n")
    assert "memory.oom.group is 1" in look(groups)[1]


def test_a_share_of_the_cores_is_named_with_the_threads_that_fit(groups: Path) -> None:
    (groups / SERVICE / "cpu.max").write_text("50000 100000\n")
    limits, wrong = look(groups)
    assert "0.5 of " in limits
    assert "(1 thread by default)" in limits
    assert not wrong


def test_a_share_of_the_cores_is_found_in_control_groups_of_version_1(groups: Path) -> None:
    (groups / "own").write_text("3:cpuset:/\n2:cpu,cpuacct:/pod\n0::/\n")
    (groups / "cpu" / "pod").mkdir(parents=True)
    (groups / "cpu" / "pod" / "cpu.cfs_quota_us").write_text("25000\n")
    (groups / "cpu" / "pod" / "cpu.cfs_period_us").write_text("100000\n")
    assert "0.25 of " in look(groups)[0]


def test_the_cores_that_the_process_may_use_are_compared_with_those_of_the_machine(groups: Path) -> None:
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cores)})
    try:
        assert f"1 of {os.cpu_count()} cores (1 thread by default)" in look(groups)[0]
    finally:
        os.sched_setaffinity(0, cores)


def test_a_unit_that_systemd_stops_is_named(groups: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Containers have no systemd, so this one plays what it answers of a unit with the default policy."""
    programs = groups / "bin"
    programs.mkdir()
    (programs / "systemctl").write_text('#!/bin/sh\n[ "$4" = leveret-worker@work.service ] && echo stop\n')
    (programs / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:/usr/bin:/bin")
    _, wrong = look(groups)
    assert "systemd stops leveret-worker@work.service" in wrong
    assert "OOMPolicy=continue" in wrong


def test_files_that_root_left_beside_a_database_are_named_with_what_helps(tmp_path: Path) -> None:
    file, bell = tmp_path / "jobs.db", tmp_path / "jobs.db-bell"
    file.touch()
    if os.geteuid() == 0:
        bell.touch()
        os.chown(file, 1, 1)
    else:
        bell.symlink_to("/etc/passwd")
    status, text = doctor.file_system_status(file)
    assert status == "warning"
    assert f"chown --reference={file} {bell}" in text
