"""A crash says where it happened, and the application's own handlers of its signal go on working."""

import os
import platform
import re
import subprocess

import pytest
from support.pages import BIN
from support.paths import ROOT
from support.processes import PATIENCE, Worker

pytestmark = [
    pytest.mark.more("compiles a program and a plugin"),
    pytest.mark.parametrize("broker", ["sqlite"], indirect=True),
]
TITLE = "\n\nStack (most recent call last):\n"
UNWINDS_LIBC = platform.libc_ver()[0] == "glibc"
"""musl has no unwind tables, so a stack ends at its first frame in musl."""
TASKS = """
import ctypes, faulthandler, os, leveret
app = leveret.App()
if os.path.exists("reports"):
    faulthandler.enable(reports := open("reports", "a"))

def read_pixel(depth):
    return read_pixel(depth - 1) if depth else ctypes.string_at(0)

@app.task(name="plain", max_retries=0)
def plain(depth: int) -> None:
    read_pixel(depth)

@app.task(name="coroutine", max_retries=0)
async def coroutine(depth: int) -> None:
    read_pixel(depth)
"""


def stack(dead):
    return dead.error.partition(TITLE)[2].splitlines()


@pytest.mark.parametrize(("plugin", "threads"), [(False, "1"), (False, "2"), (True, "1")])
def test_the_dead_job_and_the_log_name_the_function_that_crashed(service, plugin, threads):
    with service.start("--processes", "1", "--threads", threads, plugin=plugin) as worker:
        frames = stack(service.death("crash", ""))
        assert re.fullmatch(r"  the handler in service(\.so)?\+0x\w+", frames[0]), frames
        assert re.search(r"::read_pixel\(\) in service(\.so)?\+0x\w+$", frames[-1])
        worker.wait_log(frames[-1])
        assert "read_pixel()" in stack(service.death("crash", "thread"))[-1]
        for how in "call_nothing", "smash_stack":
            assert f"::{how}()" in service.death("crash", how).error
        assert ("::free_twice()" if UNWINDS_LIBC else "ld-musl") in service.death("crash", "free_twice").error
        assert ["::recurse()" in frame for frame in stack(service.death("crash", "recurse"))] == [True] * 32
    assert all(TITLE in dead["error"] for dead in service.broker.dead())


@pytest.mark.parametrize("reporter", ["returns", "exits", "aborts"])
def test_an_earlier_handler_recovers_or_reports_and_only_the_crash_counts(service, reporter):
    with service.start("--processes", "1", "--threads", "3", does=f"runtime {reporter}") as worker:
        healthy = {file: service.send("recover", file == "jumped", file) for file in ("returned", "jumped")}
        for file in healthy:
            service.wait_event(f"waits for {file} in 0")
        innermost = "ld-musl" if reporter == "aborts" and not UNWINDS_LIBC else "read_pixel()"
        assert innermost in stack(service.death("crash", ""))[-1]
        worker.wait_log("this counts against 1 of the 3 jobs")
        for file, job in healthy.items():
            (service.folder / file).touch()
            job.result(timeout=PATIENCE)
    assert service.events().count("reported in 0") == 1


@pytest.mark.parametrize(("words", "reports"), [(("--threads", "1"), False), (("--threads", "2", "--preload"), True)])
def test_a_crash_in_python_has_its_frames_with_and_without_faulthandler(service, words, reports):
    (service.folder / "tasks.py").write_text(TASKS)
    if reports:
        (service.folder / "reports").touch()
    with Worker("tasks:app", "--url", service.broker.url, "--queue", "jobs", *words, cwd=service.folder) as worker:
        frames = stack(service.death("plain", 0))
        assert re.findall(r", line \d+, in (\w+)", "\n".join(frames)) == ["plain", "read_pixel", "string_at"]
        assert re.search("_ctypes|ffi" if UNWINDS_LIBC else "strlen in ld-musl", "\n".join(frames))
        worker.wait_log(", in read_pixel")
        assert ", in coroutine\n" in service.death("coroutine", 0).error
        deep = service.death("plain", 500).error
        assert ", in string_at\n" in deep
        assert len(deep) < 10_000
    if reports:
        assert (service.folder / "reports").read_text().count("Segmentation fault") == 3


def test_address_sanitizer_as_the_manual_loads_it_survives_an_exception_and_reports_a_crash(service):
    (loading,) = re.findall(r"\$ (LD_PRELOAD=.*) leveret run", (ROOT / "docs/cpp/cmake.md").read_text())
    service.send("soon", False, max_retries=0)  # noqa: FBT003 - the job's argument
    service.send("crash", "")
    worker = f"{loading} leveret worker {service.plugin} --url {service.broker.url} --queue jobs --threads 1 --burst"
    environment = {"PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}"}
    # g++ 12's sanitizer hangs now and then with the address randomization of newer kernels.
    fixed = ["setarch", "-R"] * (subprocess.call(["setarch", "-R", "true"]) == 0)
    log = subprocess.check_output(
        [*fixed, "bash", "-c", f"{worker} 2>&1"], cwd=service.folder, env=environment, text=True, timeout=PATIENCE
    )
    assert "AddressSanitizer: SEGV" in log
    errors = {dead["reason"]: dead["error"] for dead in service.broker.dead()}
    assert "busy" in errors["exception"]
    assert "read_pixel()" in errors["crashed"]
