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
      # In a cgroup namespace of its own, the container could not give a test's group a memory limit.
      # Without an init process, a killed orphan would remain as a zombie, and seem to be alive.
      options: --privileged --cgroupns=host --init
      volumes:
        # The container's own /dev lacks the loop devices that are created after it has started.
        - /dev:/dev
        # The action `prepare` deletes these.
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests of upgrades build released versions from the history.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      # The rest of ~/.cache/roost is too large to keep, and it depends on Debian packages that a new container lacks.
      - uses: actions/cache@v5
        with:
          path: ~/.cache/roost/released
          key: released-gate-${{ hashFiles('tests/released/versions.txt') }}
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run
