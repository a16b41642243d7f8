"""What a release needs: wheels for older systems, and a description for PyPI."""

from __future__ import annotations

import re
import runpy
import subprocess
import sys

import pytest
from support.paths import ROOT

WHEEL = "leveret-1.0-cp315-abi3-manylinux_2_34_x86_64.whl"


@pytest.fixture
def make_wheel(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    return runpy.run_path(str(ROOT / "scripts/make_wheel"))


def test_a_release_needs_no_newer_glibc_than_that_of_rhel_9(make_wheel):
    unfit = make_wheel["unfit_for_release"]
    assert unfit(WHEEL) == ""
    newer = unfit(WHEEL.replace("2_34", "2_38_x86_64.manylinux_2_39"))
    assert "needs glibc 2.38, not 2.34; build it on Debian 12" in newer


def test_a_condition_variable_in_a_wheel_needs_only_an_older_libstdcxx(make_wheel, tmp_path):
    (tmp_path / "waits.cpp").write_text(
        """
        #include <condition_variable>
        #include <thread>
        int main() {
          std::mutex mutex;
          std::condition_variable changed;
          bool done = false;
          std::unique_lock<std::mutex> lock(mutex);
          std::thread other([&] { std::lock_guard<std::mutex> held(mutex); done = true; changed.notify_one(); });
          while (!done) changed.wait(lock);
          other.join();
        }
        """
    )
    older, wrap = ROOT / "scripts/older_libstdcxx.cpp", f"-Wl,--wrap={make_wheel['WAIT']}"
    subprocess.run(["g++", "waits.cpp", older, wrap, "-o", "waits"], cwd=tmp_path, check=True)
    subprocess.run([tmp_path / "waits"], check=True)
    symbols = subprocess.run(["nm", "-D", "waits"], cwd=tmp_path, check=True, capture_output=True, text=True).stdout
    assert re.findall(rf"{make_wheel['WAIT']}@(\S+)", symbols) == ["GLIBCXX_3.4.11"]


def test_the_description_of_the_package_has_no_relative_links(tmp_path):
    script = f"import build_backend; build_backend.prepare_metadata_for_build_wheel({str(tmp_path)!r})"
    subprocess.run([sys.executable, "-c", f"import sys; sys.path.insert(0, 'scripts'); {script}"], cwd=ROOT, check=True)
    (metadata,) = (file.read_text() for file in tmp_path.glob("*.dist-info/METADATA"))
    assert "Description-Content-Type: text/markdown" in metadata
    assert "docs/tutorial.md" in metadata
    assert [link for link in re.findall(r"\]\(([^)]*)\)", metadata) if not link.startswith("https://")] == []


def test_with_a_repository_links_and_pictures_lead_to_the_tag_of_the_version():
    description = runpy.run_path(str(ROOT / "scripts/pypi_readme.py"))["description"]
    text = "![a\npicture](docs/a.png) [page](docs/b.md#c) [site](https://example.org) [below](#d)"
    assert description(text, "https://example.org/repo/", "1.2") == (
        "![a\npicture](https://example.org/repo/raw/v1.2/docs/a.png) "
        "[page](https://example.org/repo/blob/v1.2/docs/b.md#c) [site](https://example.org) [below](#d)"
    )
