"""C++ code bases that use Leveret: their own libraries and plugins, built by CMake and by hand, in running workers."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Any

import leveret as package
import pytest
from support.paths import PLUGINS
from support.processes import PATIENCE, Worker, leveret

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.long("compiles programs and plugins")

PROJECT = Path(__file__).resolve().parent / "project"


@pytest.fixture
def app(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[package.App]:
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///{tmp_path}/jobs.db")
    with package.App() as made:
        yield made


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The CMake project of project/, built."""
    folder = tmp_path_factory.mktemp("project")
    found = leveret("config", "--cmakedir").stdout.strip()
    run("cmake", "-S", PROJECT, "-B", folder, f"-Dleveret_DIR={found}")
    run("cmake", "--build", folder, "-j2")
    return folder


@pytest.fixture(scope="module")
def plugin(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The plugin of plugins/native.cpp."""
    made = tmp_path_factory.mktemp("plugin") / "native.so"
    leveret("build", PLUGINS / "native.cpp", "-o", made, "--", "-DANSWER=1")
    return made


def run(*command: str | Path) -> str:
    answer = subprocess.run(command, check=False, capture_output=True, text=True)
    assert answer.returncode == 0, f"{command}\n{answer.stdout}\n{answer.stderr}"
    return answer.stdout


def work(*words: str | Path) -> Worker:
    plugin, *others = map(str, words)
    return Worker(plugin, *others, "--threads", "1")


def result(app: package.App, task: str, *args: Any) -> Any:
    return app.send_task(task, args, queue="native").result(timeout=PATIENCE)


@pytest.mark.parametrize("program", ["with_static", "with_shared"])
def test_a_library_of_ones_own_sends_jobs(app: package.App, built: Path, program: str) -> None:
    job = run(built / program).strip()
    assert app.job(job).state() == "queued"


def test_a_library_of_ones_own_is_linked_by_hand(app: package.App, tmp_path: Path) -> None:
    flags, libraries = (leveret("config", word).stdout.split() for word in ("--cflags", "--libs"))
    run("g++", "-std=c++17", "-fPIC", *flags, "-c", PROJECT / "send.cpp", "-o", tmp_path / "send.o")
    run("ar", "rcs", tmp_path / "libsend.a", tmp_path / "send.o")
    run("g++", "-std=c++17", PROJECT / "main.cpp", tmp_path / "libsend.a", "-o", tmp_path / "main", *libraries)
    assert app.job(run(tmp_path / "main").strip()).state() == "queued"


def test_plugins_with_two_versions_of_a_header_do_not_share_its_variables(app: package.App, built: Path) -> None:
    with work(built / "libold.so", built / "libnew.so"):
        assert [result(app, "level_old"), result(app, "level_new")] == [1, 2]


def test_tasks_of_a_static_library_are_in_the_plugin(built: Path) -> None:
    assert "twice" in leveret("worker", built / "libfrom_static.so", "--describe").stdout


def test_a_plugin_that_is_linked_with_the_library_loads_where_that_is_elsewhere(tmp_path: Path) -> None:
    flags, libraries = (leveret("config", word).stdout.split() for word in ("--cflags", "--libs"))
    there = [word for word in libraries if "-rpath" not in word]
    plugin = tmp_path / "work.so"
    run("g++", "-std=c++17", "-fPIC", "-shared", *flags, PROJECT / "twice.cpp", "-o", plugin, *there)
    assert "libleveret.so" in run("readelf", "-d", plugin)
    assert "twice" in leveret("worker", plugin, "--describe").stdout


def test_a_hard_limit_ends_a_handler(app: package.App, plugin: Path) -> None:
    with work(plugin), pytest.raises(package.JobDead) as raised:
        result(app, "converge")
    assert raised.value.reason == "time_limit"


def test_an_exception_arrives_with_its_type_and_causes(app: package.App, plugin: Path) -> None:
    with work(plugin), pytest.raises(package.JobDead) as raised:
        result(app, "grab")
    assert raised.value.type == "camera::not_ready"
    assert raised.value.message == "no picture"
    assert "Caused by std::runtime_error: cable 7 is loose" in str(raised.value.traceback)


def test_a_hard_limit_of_the_declaration_reaches_a_worker_without_the_app(app: package.App, plugin: Path) -> None:
    @app.native(name="wait", max_retries=0, hard_limit=0.2)
    def wait() -> None: ...

    with work(plugin), pytest.raises(package.JobDead) as raised:
        wait.send().result(timeout=PATIENCE)
    assert raised.value.reason == "time_limit"
