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
        debian: [bookworm, trixie]
    runs-on: ubuntu-24.04
    container:
      image: python:3.15-slim-${{ matrix.debian }}
      options: --privileged # tests mount file systems, and a step below changes a kernel setting
    timeout-minutes: 90
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          echo 28 >/proc/sys/vm/mmap_rnd_bits # the sanitizers need addresses less random than Ubuntu's default
          .ci/run
