name: check
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
permissions:
  contents: read
jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        script: [.ci/run, .ci/long extended]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # .ci/tools installs Debian's packages. The tests make namespaces and mounts.
    container:
      image: rust:1-bookworm
      options: --privileged --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - run: ${{ matrix.script }}
  # The README's commands on the other platforms.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v4
      - run: cargo demo
      - run: cargo test --no-fail-fast
      - run: rustup component add clippy rustfmt
      - run: cargo xtask lint
