"""The set-up script, on machines that are made up: a PATH of the test's own, an apt-get that only takes notes."""

from __future__ import annotations

import importlib.util
import json
import os
import re
import shutil
import stat
import subprocess
import sys
from contextlib import redirect_stderr
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.paths import ROOT

if TYPE_CHECKING:
    from types import ModuleType

SYSTEM_PATH = os.environ["PATH"]


@pytest.fixture
def setup(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(ROOT / "scripts")
    loader = SourceFileLoader("leveret_setup", str(ROOT / "scripts/setup"))
    spec = importlib.util.spec_from_loader(loader.name, loader)
    assert spec is not None
    module = importlib.util.module_from_spec(spec)
    loader.exec_module(module)
    return module


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setup: ModuleType) -> Path:
    """Give the folder that is all of PATH, on a machine with neither programs nor a policy for services."""
    programs = tmp_path / "bin"
    programs.mkdir()
    monkeypatch.setenv("PATH", str(programs))
    monkeypatch.setattr(setup, "POLICY", tmp_path / "policy-rc.d")
    return programs


def add_program(folder: Path, name: str, script: str) -> None:
    path = folder / name
    path.write_text(f"#!/bin/sh\nPATH={SYSTEM_PATH}\n{script}\n")
    path.chmod(0o755)


def add_apt(folder: Path, policy: Path, exit_code: int = 0) -> None:
    """Add an apt-get that notes its arguments and the policy it ran under, and brings a program named `thing`."""
    notes = folder.parent / "notes"
    add_program(
        folder,
        "apt-get",
        f'echo "$@" >>{notes}; sh {policy}; echo "policy $?" >>{notes}\n'
        f"case $* in *thing*) cp $0 {folder}/thing;; esac; exit {exit_code}",
    )
    add_program(folder, "env", 'exec env PATH="$0" "$@"'.replace('"$0"', str(folder) + ":" + SYSTEM_PATH))


def test_without_apt_it_lists_every_package_and_exits_with_2(
    machine: Path, setup: ModuleType, capsys: pytest.CaptureFixture[str]
) -> None:
    assert list(machine.iterdir()) == []
    with pytest.raises(SystemExit) as stopped:
        setup.install_packages(setup.TO_USE)
    assert stopped.value.code == 2
    said = capsys.readouterr().err
    assert "no apt-get" in said
    for package in (
        "g++",
        "pkg-config",
        "libhiredis-dev",
        "librabbitmq-dev",
        "libsimdjson-dev",
        "libsqlite3-dev",
    ):
        assert f" {package}" in said


def test_neither_root_nor_sudo_lists_the_packages_and_exits_with_2(
    machine: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    add_apt(machine, setup.POLICY)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(SystemExit) as stopped:
        setup.install_packages(setup.TO_USE)
    assert stopped.value.code == 2
    assert "not root" in capsys.readouterr().err
    assert not (machine.parent / "notes").exists()


def test_a_sudo_that_wants_a_password_nobody_can_type_exits_with_2(
    machine: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_apt(machine, setup.POLICY)
    add_program(machine, "sudo", '[ "$1" = -n ] && exit 1; echo "asked" >&2; exit 1')
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(SystemExit) as stopped:
        setup.install_packages(setup.TO_USE)
    assert stopped.value.code == 2


def test_nothing_missing_touches_no_apt(machine: Path, setup: ModuleType, capsys: pytest.CaptureFixture[str]) -> None:
    add_apt(machine, setup.POLICY)
    setup.install_packages((setup.Need("thing", lambda: True),))
    assert not (machine.parent / "notes").exists()
    assert capsys.readouterr().err == ""


def install_thing(machine: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Install the one missing thing as root, beside one that is here; return apt-get's notes."""
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    add_apt(machine, setup.POLICY)
    needs = (setup.Need("here", lambda: True), setup.Need("thing", setup.program("thing")))
    setup.install_packages(needs)
    return (machine.parent / "notes").read_text().splitlines()


def test_only_what_is_missing_is_installed_and_no_service_starts(
    machine: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    notes = install_thing(machine, setup, monkeypatch)
    assert notes == [
        "-qq update",
        "policy 101",
        "-qq install -y --no-install-recommends thing",
        "policy 101",
    ]
    assert "missing Debian packages: thing\n" in capsys.readouterr().err
    assert not setup.POLICY.exists()


def test_a_policy_for_services_is_put_back(machine: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    setup.POLICY.write_text("exit 7\n")
    setup.POLICY.chmod(0o750)
    assert "policy 101" in install_thing(machine, setup, monkeypatch)
    assert setup.POLICY.read_text() == "exit 7\n"
    assert stat.S_IMODE(setup.POLICY.stat().st_mode) == 0o750


def test_a_policy_left_aside_by_a_killed_setup_is_put_back(
    machine: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    setup.POLICY.write_text("exit 101\n")
    setup.POLICY.with_name("policy-rc.d.before-leveret").write_text("exit 7\n")
    install_thing(machine, setup, monkeypatch)
    assert setup.POLICY.read_text() == "exit 7\n"


def test_apt_that_fails_exits_with_2_and_puts_the_policy_back(
    machine: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    setup.POLICY.write_text("exit 7\n")
    add_apt(machine, setup.POLICY, exit_code=100)
    with pytest.raises(SystemExit) as stopped:
        setup.install_packages((setup.Need("thing", lambda: False),))
    assert stopped.value.code == 2
    assert "could not install thing" in capsys.readouterr().err
    assert setup.POLICY.read_text() == "exit 7\n"


def test_a_package_that_does_not_bring_what_is_missing_exits_with_2(
    machine: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    add_apt(machine, setup.POLICY)
    with pytest.raises(SystemExit) as stopped:
        setup.install_packages((setup.Need("thing", lambda: False),))
    assert stopped.value.code == 2
    assert "thing" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("user", "needed", "installed"), [(0, True, "thing cache"), (0, False, "cache"), (1000, False, None)]
)
def test_a_useful_package_is_installed_if_possible_and_never_stops_the_setup(  # noqa: PLR0913, PLR0917 - fixtures
    machine, setup, monkeypatch, user, needed, installed
):
    monkeypatch.setattr(os, "geteuid", lambda: user)
    add_apt(machine, setup.POLICY)
    needs = (setup.Need("thing", setup.program("thing")),) if needed else ()
    setup.install_packages(needs, useful=(setup.Need("cache", lambda: False),))
    notes = machine.parent / "notes"
    assert (notes.read_text().splitlines()[2].partition("recommends ")[2] if notes.exists() else None) == installed


def test_an_old_python_is_named_and_exits_with_2(
    setup: ModuleType, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["setup"])
    monkeypatch.setattr(sys, "version_info", (3, 14, 8, "final", 0))
    with pytest.raises(SystemExit) as stopped:
        setup.main()
    assert stopped.value.code == 2
    assert "3.15 or newer" in capsys.readouterr().err


def test_an_old_python_may_ask_for_its_venv_module(machine, setup, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["setup", "--venv"])
    monkeypatch.setattr(sys, "version_info", (3, 11, 2, "final", 0))
    monkeypatch.setattr(setup, "ROOT", machine.parent)
    monkeypatch.setattr(setup, "find_spec", lambda _: None)
    with pytest.raises(SystemExit):
        setup.main()
    assert "apt-get install python3-venv;" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("manager", "command"), [("dnf", "dnf install gcc-c++ "), ("apk", "apk add g++ pkgconf "), ("apt-get", "apt-get i")]
)
def test_the_error_has_versions_and_this_systems_packages_but_not_those_of_pip(  # noqa: PLR0913, PLR0917 - fixtures
    machine, setup, monkeypatch, capsys, manager, command
):
    add_program(machine, manager, "exit 1")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(SystemExit):
        setup.install_packages(setup.TO_USE + setup.TO_TEST, setup.USEFUL)
    said = capsys.readouterr().err
    assert command in said
    assert "sqlite3 3.40" in said
    assert ("libgtest-dev" in said) == (manager == "apt-get")
    assert [name for name in ("cmake", "ninja", "ccache") if name in said] == []


@pytest.mark.long("runs CMake five times")
def test_setup_and_cmake_name_both_versions_of_an_old_library(machine, setup, tmp_path, monkeypatch, capsys):
    for name in ("pkg-config", "cmake"):
        add_program(machine, name, f'PATH={machine}:$PATH exec "{shutil.which(name, path=SYSTEM_PATH)}" "$@"')
    add_program(machine, "dnf", "exit 1")
    monkeypatch.setenv("PKG_CONFIG_PATH", str(tmp_path))
    for need in [need for need in setup.TO_USE if need.oldest]:
        module, oldest = need.oldest
        (tmp_path / f"{module}.pc").write_text("Name: old\nDescription: old\nVersion: 0.9\n")
        expected = f"needs {module} {oldest} or newer, but {need.dnf} has version 0.9: use a newer system"
        with pytest.raises(SystemExit):
            setup.install_packages(setup.TO_USE)
        assert expected in capsys.readouterr().err
        command = ["cmake", "-S", ROOT, "-B", tmp_path / "build", "-ULEVERET_*_FOUND"]
        done = subprocess.run(command, check=False, capture_output=True, text=True)
        assert expected in " ".join(done.stderr.split())
        (tmp_path / f"{module}.pc").unlink()


def test_a_step_is_announced_and_shows_progress_while_it_runs(setup, tmp_path, monkeypatch):
    log = tmp_path / "log"
    script = f"grep -q compiling {log} || exit 1; echo '  [3/7] Building CXX object a.o'; echo noise"
    script += f"; until grep -q '3 of 7 files built' {log}; do sleep 0.01; done"
    monkeypatch.setattr(setup, "PROGRESS_SECONDS", 0.01)
    with log.open("w") as file, redirect_stderr(file):
        assert setup.step("compiling", ["timeout", "120", "sh", "-c", script])
    assert "noise" not in log.read_text()


def test_a_step_that_fails_shows_its_output(setup, capsys):
    assert not setup.step("compiling", ["sh", "-c", "echo the cause >&2; exit 1"])
    assert "the cause" in capsys.readouterr().err


@pytest.mark.usefixtures("machine")
def test_missing_build_tools_come_from_pip_and_are_then_found(setup, tmp_path, monkeypatch):
    def pip(_what, *words):
        for word in words:
            add_program(tmp_path / ".venv/bin", word.partition("==")[0], "echo cmake version 4.0")

    (tmp_path / ".venv/bin").mkdir(parents=True)
    monkeypatch.setattr(setup, "VENV", tmp_path / ".venv")
    monkeypatch.setattr(setup, "pip", pip)
    assert len(setup.tools_from_pip()) == 2
    setup.install_build_tools()
    assert setup.tools_from_pip() == []


@pytest.mark.long("runs CMake three times")
def test_one_switch_makes_warnings_errors_and_the_tests_share_the_core_with_the_package(tmp_path):
    def commands(tests, switch):
        command = ["cmake", "--preset", "release", "-B", tmp_path, f"-DLEVERET_TESTS={tests}"]
        subprocess.run(command, check=True, cwd=ROOT, env={**os.environ, "LEVERET_WERROR": switch})
        return {entry["command"] for entry in json.loads((tmp_path / "compile_commands.json").read_text())}

    package = commands("OFF", "1")
    assert all("-Werror" in command for command in package if "joined" in command)
    (different,) = package - commands("ON", "1")
    assert "FAULTS" in different
    assert not any("-Werror" in command for command in commands("ON", ""))


def test_a_missing_library_of_the_core_has_a_remedy(tmp_path):
    core = Path(importlib.util.find_spec("leveret._core").origin)
    (tmp_path / core.name).write_bytes(core.read_bytes().replace(b"libsqlite3.so", b"libmissing.so"))
    use = f"import leveret; leveret.__path__.insert(0, {str(tmp_path)!r}); leveret.App('memory://').queues()"
    said = subprocess.run([sys.executable, "-c", use], check=False, capture_output=True, text=True).stderr
    assert re.search(r"libmissing\.so.*install.*libsqlite3-0", said), said


def test_an_old_cmake_counts_as_missing(machine: Path, setup: ModuleType) -> None:
    assert not setup.recent_cmake()
    add_program(machine, "cmake", "echo cmake version 3.22.1")
    assert not setup.recent_cmake()
    add_program(machine, "cmake", "echo cmake version 3.25.1")
    assert setup.recent_cmake()
    add_program(machine, "cmake", "echo cmake version 4.0.0-rc1")
    assert setup.recent_cmake()


def test_a_changed_source_changes_the_fingerprint_and_a_touched_one_does_not(
    setup: ModuleType, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(setup, "ROOT", tmp_path)
    monkeypatch.setattr(setup, "__file__", str(tmp_path / "setup"))
    (tmp_path / "setup").write_text("")
    source = tmp_path / "src/transports/a.cpp"
    source.parent.mkdir(parents=True)
    source.write_text("int a;")
    before = setup.fingerprint()
    os.utime(source, (1, 1))
    (tmp_path / "README.md").write_text("A document.")
    assert setup.fingerprint() == before
    source.write_text("int b;")
    changed = setup.fingerprint()
    assert changed != before
    source.rename(source.with_name("b.cpp"))
    assert setup.fingerprint() not in {before, changed}


def test_nothing_is_built_again_for_a_link_to_the_same_python(setup, tmp_path, monkeypatch):
    before = setup.fingerprint()
    (tmp_path / "python3").symlink_to(sys.executable)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python3"))
    assert setup.fingerprint() == before
    monkeypatch.setattr(sys, "executable", str(tmp_path / "another"))
    assert setup.fingerprint() != before


def test_test_tools_are_installed_without_a_second_build(setup, tmp_path, monkeypatch):
    """What `make demo` has built stays when `make test` follows, and when a test tool is upgraded."""
    steps = []
    (tmp_path / ".venv/bin").mkdir(parents=True)
    (tmp_path / ".venv/bin/leveret").touch()
    for name, path in {"ROOT": "", "VENV": ".venv", "BUILT": ".venv/built", "TOOLS": ".venv/tools"}.items():
        monkeypatch.setattr(setup, name, tmp_path / path)
    monkeypatch.setattr(setup, "__file__", str(tmp_path / ".venv/bin/leveret"))
    monkeypatch.setattr(setup, "install_packages", lambda *_, **__: None)
    monkeypatch.setattr(setup, "install_project", lambda: steps.append("build"))
    monkeypatch.setattr(setup, "pip", lambda *words: steps.append(words[-1].rpartition("-")[2]))
    monkeypatch.delenv("LEVERET_WERROR", raising=False)
    (tmp_path / "requirements-dev.txt").write_text("ruff==1\n")
    for words, version in (([], 1), (["--quick"], 1), (["--test"], 1), (["--quick"], 1), ([], 2), (["--test"], 2)):
        (tmp_path / "requirements-test.txt").write_text(f"pytest=={version}\n")
        monkeypatch.setattr(sys, "argv", ["setup", *words])
        setup.main()
    assert steps == ["build", "test.txt", "dev.txt", "dev.txt"]
    for switch in ("1", "", "1"):
        monkeypatch.setenv("LEVERET_WERROR", switch)
        setup.main()
    assert steps[4:] == ["build"]


def test_the_installed_package_uses_the_checkouts_python_files(
    setup: ModuleType, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = tmp_path / ".venv/lib/python3.15/site-packages/leveret"
    sources = tmp_path / "python/leveret"
    for folder in (package, sources / "cli"):
        folder.mkdir(parents=True)
    monkeypatch.setattr(setup, "ROOT", tmp_path)
    monkeypatch.setattr(setup, "VENV", tmp_path / ".venv")
    (package / "job.py").write_text("installed")
    (package / "_core.so").write_text("built")
    (sources / "job.py").write_text("first")
    (sources / "cli/send.py").write_text("a folder's")
    setup.link_python()
    assert list(package.glob("__pycache__/job.*.pyc")), "or each start compiles it where Python may not write"
    (sources / "job.py").write_text("edited")
    assert (package / "job.py").read_text() == "edited"
    assert (package / "cli/send.py").read_text() == "a folder's"
    assert (package / "_core.so").read_text() == "built"
    (sources / "job.py").rename(sources / "work.py")
    setup.link_python()
    assert sorted(path.name for path in package.glob("*.py")) == ["work.py"]


def test_a_module_that_is_added_after_the_setup_is_found(
    tmp_path: Path, setup: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a checkout of the test's own, with a package of its own in place of the installed one."""
    checkout, site = tmp_path / "checkout", tmp_path / "checkout/.venv/lib/python3/site-packages"
    for folder in (checkout / "scripts", checkout / "python/leveret/inner", site / "leveret"):
        folder.mkdir(parents=True)
    shutil.copy(ROOT / "scripts/leveret_checkout.py", checkout / "scripts")
    (checkout / "python/leveret/__init__.py").touch()
    (checkout / "python/leveret/inner/__init__.py").touch()
    monkeypatch.setattr(setup, "ROOT", checkout)
    monkeypatch.setattr(setup, "VENV", checkout / ".venv")
    monkeypatch.setattr(setup, "NEW_MODULES", checkout / "scripts/leveret_checkout.py")
    setup.link_python()
    (checkout / "python/leveret/new.py").write_text("x = 1")
    (checkout / "python/leveret/inner/new.py").write_text("x = 2")
    use = f"import site; site.addsitedir({str(site)!r}); from leveret import new, inner; import leveret.inner.new"
    use += "; print(new.x, inner.new.x)"
    done = subprocess.run([sys.executable, "-S", "-c", use], check=False, capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("1 2\n", "")
