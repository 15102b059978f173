# Runs each part of `.ci/run`, which a pull request does not.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        run: echo "names=$(.ci/run --list | jq --compact-output --null-input --raw-input '[inputs]')" >>"$GITHUB_OUTPUT"

  part:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The same container as in tests.yml, for the same reasons.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 4g
    steps:
      - uses: actions/checkout@v5
        with:
          # The part `upgrade` takes the releases from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: Swatinem/rust-cache@v2
        with:
          # These parts compile the same libraries, and a repository has little room for caches.
          shared-key: >-
            ${{ contains(fromJSON('["agents", "training", "pytorch", "ray", "operating", "llm", "kubernetes"]'), matrix.part)
            && 'features' || matrix.part }}
          cache-on-failure: true
      - if: matrix.part == 'clouds'
        uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Check out Ray's tests and guides
        if: matrix.part == 'ray'
        uses: actions/checkout@v5
        with:
          repository: ray-project/ray
          ref: ray-2.45.0
          path: target/ray
          sparse-checkout: |
            doc/source
            python/ray
      - run: RAY_SOURCE=$PWD/target/ray .ci/run "$PART"
        env:
          PART: ${{ matrix.part }}
          MOBULA_SEED_MINUTES: 120
      # The cache keeps only what Cargo needs of a folder, which would leave broken environments behind.
      - name: Remove all but the builds
        if: always()
        run: find target -mindepth 1 -maxdepth 1 ! -name debug ! -name consumer ! -name cross -exec rm -rf {} +
