# Runs the gate for each change, and as the first step of a release.
name: gate
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    # Root on Debian, with the right to mount file systems and to create networks, as the tests need them.
    # The toolchain is pinned, because a new version of Clippy can add warnings, which fail the gate.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests of upgrades build released versions from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v5
        with:
          path: ~/.cache/roost
          key: gate-${{ github.sha }}
          restore-keys: gate-
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run
