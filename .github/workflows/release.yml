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
    uses: ./.github/workflows/wheels.yml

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
      - name: Compare the tag with the version
        run: ls "dist/leveret-${GITHUB_REF_NAME#v}.tar.gz"
      - uses: pypa/gh-action-pypi-publish@7245906fb61fa33a13554f9d5fb856fe61758086 # v1.14.3
