# Builds and tries the packages, and keeps them as artifacts of the run. It publishes nothing.
name: Packages

on:
  push:
    tags: ["v*"]
  pull_request:
    paths: [".github/**", "python/backend/**", "python/pyproject.toml", "release/**"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  wheel:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      - run: release/build wheel
      - run: release/check contents wheel
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-${{ matrix.runner }}
          path: target/dist
          if-no-files-found: error

  sources:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # Cargo and pip clone this checkout.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: release/build source crates
      - run: release/check --debug contents crates cargo-git source pip-git program
      - run: MOBULA_FEATURES=tasks release/check --debug source
      - uses: actions/upload-artifact@v6
        with:
          name: sources
          path: target/dist
          if-no-files-found: error
