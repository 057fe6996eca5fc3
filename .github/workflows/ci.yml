# The layers of `.ci/run` as parallel jobs, with `lints` in place of `warnings`, and also rustdoc, macOS and a weekly check
# of advisories.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "23 4 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: 0

jobs:
  checks:
    strategy:
      fail-fast: false
      matrix:
        layer: [format, rules, dependencies, site, ui]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.layer == 'dependencies' || matrix.layer == 'site'
      - uses: actions/setup-node@v5
        if: matrix.layer == 'ui'
        with:
          node-version: 20
      - run: tests/run ${{ matrix.layer }}

  linux:
    name: linux (${{ matrix.layers }})
    strategy:
      fail-fast: false
      matrix:
        include:
          - {layers: lints docs, cache: check}
          - {layers: lists unit models doctests, cache: test}
          - {layers: system across, cache: test}
          - {layers: services, cache: test}
          - {layers: sdk_sample soak, cache: test}
    runs-on: ubuntu-24.04
    # tests/services unpacks the servers of Debian 12. The init process reaps those that the tests kill.
    container:
      image: rust:1.95-bookworm
      options: --init
    timeout-minutes: 90
    env:
      KUBEMQ_FULL: 1
      KUBEMQ_LISTS: 500
      OPENSSL_NO_VENDOR: 1
    steps:
      - uses: actions/checkout@v5
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends iproute2 jq procps python3-venv zstd
          rustup toolchain install
      - uses: mamba-org/setup-micromamba@v2
        if: matrix.layers == 'services'
      - uses: actions/setup-go@v6
        if: matrix.cache == 'test'
        with:
          go-version-file: tests/soak/go.mod
          cache: ${{ contains(matrix.layers, 'soak') }}
          cache-dependency-path: tests/**/go.sum
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: ${{ matrix.cache }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - name: Run the layers
        env:
          LAYERS: ${{ matrix.layers }}
        run: |
          status=0
          for layer in $LAYERS; do
            tests/run "$layer" || status=1
          done
          exit "$status"

  macos:
    # A release has no files for macOS.
    if: github.ref_type != 'tag'
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: tests/run

  advisories:
    # A new advisory must not fail an unrelated pull request.
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install
      - uses: mamba-org/setup-micromamba@v2
      - run: tests/run advisories
