# Runs .ci/run, which decides whether a change lands, on the Debian releases that Leveret supports.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13]
    runs-on: ubuntu-24.04
    container:
      image: debian:${{ matrix.debian }}
      options: --privileged # tests mount file systems, and a step below changes a kernel setting
      volumes:
        - /usr/share/miniconda:/usr/share/miniconda # the runner's conda
    timeout-minutes: 90
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make python3
      - name: Install micromamba, with which the stage new-python gets its Python
        run: |
          /usr/share/miniconda/bin/conda create --quiet --yes --prefix /opt/micromamba --override-channels --channel conda-forge micromamba
          ln -s /opt/micromamba/bin/micromamba /usr/local/bin/
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          echo 28 >/proc/sys/vm/mmap_rnd_bits # the sanitizers need addresses less random than Ubuntu's default
          .ci/run
