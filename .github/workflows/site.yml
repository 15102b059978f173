# Builds the manual, and keeps it as an artifact of the run.
name: Site

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: site-${{ github.ref }}
  cancel-in-progress: true

jobs:
  site:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "false"
      OPENSSL_NO_VENDOR: "1"
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      # The reference of the commands is generated from the program's help.
      - run: cargo build --locked --package mobula --all-features --bin mobula
      - run: docs/site/build target/debug/mobula
      - uses: actions/upload-artifact@v6
        with:
          name: site
          path: target/site
          if-no-files-found: error
