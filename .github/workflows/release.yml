# Publishes a version on PyPI when its tag is pushed: v0.1.0 for the version 0.1.0 of include/leveret/version.hpp.
#
# PyPI trusts this workflow instead of a password. The project's owner registers the repository, `release.yml` and the
# environment `pypi` once, at https://pypi.org/manage/account/publishing/. CONTRIBUTING.md has the steps.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  wheels:
    strategy:
      matrix:
        include:
          - { machine: ubuntu-24.04, files: "dist/*" }
          - { machine: ubuntu-24.04-arm, files: "dist/*.whl" } # the source distribution is the same
    runs-on: ${{ matrix.machine }}
    container:
      image: python:3.12-slim-bookworm # Debian 12 with both Pythons: a newer system needs a newer glibc
      options: --privileged # debootstrap and chroot make the machines that use the wheels
    timeout-minutes: 180
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make python3-dev python3-venv
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make test-wheel
      - name: Compare the tag with the version
        run: ls "dist/leveret-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-${{ matrix.machine }}
          path: ${{ matrix.files }}
          if-no-files-found: error

  publish:
    needs: wheels
    runs-on: ubuntu-24.04
    environment:
      name: pypi
      url: https://pypi.org/p/leveret
    permissions:
      id-token: write # required by PyPI's trusted publishing
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@7245906fb61fa33a13554f9d5fb856fe61758086 # v1.14.3
