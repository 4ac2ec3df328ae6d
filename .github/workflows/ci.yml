name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # A change gets one job with the quick level. The nightly run, or one started by hand, gets a job for each part.
  plan:
    runs-on: ubuntu-latest
    outputs:
      parts: ${{ steps.list.outputs.parts || '[""]' }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        shell: bash
        run: |
          parts=$(.ci/run --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  check:
    name: ${{ matrix.part || 'quick' }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.plan.outputs.parts) }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # This release of Debian has the etcd 3.4 of the tests.
      image: rust:1-bookworm
      # Tests create namespaces and mount file systems.
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          # Tests build earlier releases from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - id: rust
        run: echo "version=$(rustc --version | cut -d ' ' -f 2)" >>"$GITHUB_OUTPUT"
      # Libraries and earlier releases. Our own crates are built again anyway, because a checkout's files are newer.
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            ~/.cache/go-build
            ~/go/pkg/mod
            target/debug/build
            !target/debug/build/kvorum*
            target/etcd-client
            target/platforms
            target/releases
          key: >-
            ${{ matrix.part || 'quick' }}-${{ steps.rust.outputs.version }}-${{
            hashFiles('Cargo.*', 'tests/clients/*/go.sum', 'tests/interop/releases/*/snapshot.txt') }}
      - run: .ci/run ${{ matrix.part }}
