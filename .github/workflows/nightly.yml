# Runs what does not fit into CI: NIGHTLY in the Makefile. `make test-all` runs the same on your machine,
# except for the last two jobs.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  LEVERET_WERROR: 1 # as in .ci/run

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        debian: [bookworm, trixie]
        target: [test-longest, test-threads, test-shaken, analyze, test-brokers, test-postgresql, test-hosts, test-examples, test-musl, test-arm64, soak, mutants, fuzz, docs]
    runs-on: ubuntu-24.04
    container:
      image: python:3.15-slim-${{ matrix.debian }}
      options: --privileged # tests mount file systems and trace processes, and a step below changes a kernel setting
      volumes:
        - /usr/share/miniconda:/usr/share/miniconda # the runner's conda
    timeout-minutes: 350
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - if: matrix.target == 'test-postgresql' || matrix.target == 'test-hosts' || matrix.target == 'test-brokers'
        run: echo CONDA_EXE=/usr/share/miniconda/bin/conda >>"$GITHUB_ENV"
      - if: matrix.target == 'test-arm64'
        run: |
          /usr/share/miniconda/bin/conda create --quiet --yes --prefix /opt/micromamba --override-channels --channel conda-forge micromamba
          ln -s /opt/micromamba/bin/micromamba /usr/local/bin/
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          echo 28 >/proc/sys/vm/mmap_rnd_bits # the sanitizers need addresses less random than Ubuntu's default
          make ${{ matrix.target }}

  arm64: # qemu cannot show its order of memory accesses
    runs-on: ubuntu-24.04-arm
    container:
      image: python:3.15-slim-trixie
      options: --privileged
    timeout-minutes: 350
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make test STAGES="python system cpp-all system-long faults"

  wheels: # as for a release, with those for Alpine
    uses: ./.github/workflows/wheels.yml
