name: Tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: true

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # As root on Debian, `.ci/run` installs the servers that the tests use. The tests of network faults
    # create namespaces, and others need an init process that reaps orphans.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 4g
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 180
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "false"
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      - run: cargo run --locked --example fraud -- --events 40000
      # The tests of the excluded crates observe processes through /proc.
      - run: >-
          cargo test --locked --workspace --all-features --no-fail-fast
          --exclude mobula --exclude mobula-data --exclude mobula-resources

  portable:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "false"
      MOBULA_TEST_PORTABLE: "1"
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      - run: cargo test --locked --workspace --all-features --no-fail-fast
