# Checks Cargo.lock against the RustSec database every day. This is not a part of the gate, because a
# new advisory would fail changes that have nothing to do with it.
name: advisories
on:
  schedule:
    - cron: "41 4 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - uses: mamba-org/setup-micromamba@v3
        with:
          environment-name: deny
          create-args: cargo-deny=0.19.0
      # Unmaintained crates only cause a warning, because the stored formats tie roost to bincode 1 and sled 0.34.
      - run: micromamba run --name deny cargo-deny --locked check --warn unmaintained advisories
