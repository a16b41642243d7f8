# Builds and tests all that a release publishes. The release and the nightly workflow call it.
name: Wheels

on:
  workflow_call:

permissions:
  contents: read

jobs:
  glibc:
    strategy:
      matrix:
        include:
          - { machine: ubuntu-24.04, files: "dist/*" }
          - { machine: ubuntu-24.04-arm, files: "dist/*.whl" } # the source distribution is the same
    runs-on: ${{ matrix.machine }}
    container:
      image: python:3.15-slim-bookworm # Debian 12: a newer system needs a newer glibc
      options: --privileged # debootstrap and chroot make the machines that use the wheels
    timeout-minutes: 180
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make test-wheel
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-${{ matrix.machine }}
          path: ${{ matrix.files }}
          if-no-files-found: error

  musl:
    strategy:
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 120
    steps:
      - run: sudo apt-get update && sudo apt-get install -y libhiredis-dev librabbitmq-dev libsimdjson-dev # for their licenses
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: scripts/test_alpine
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-musl-${{ matrix.machine }}
          path: dist/*.whl
          if-no-files-found: error
