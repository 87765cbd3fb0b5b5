# Searches new seeds of the simulation every night. The gate only repeats a fixed set.
name: simulation
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  search:
    runs-on: ubuntu-24.04
    container: rust:1.95.0-bookworm
    env:
      # Many invariants are checked by debug assertions.
      CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS: "true"
    steps:
      - uses: actions/checkout@v6
      - run: scripts/simulate.sh 60 --release
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: timelines
          path: target/tmp/simulation-*.log
