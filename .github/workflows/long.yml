# Runs `scripts/check.sh long`, every week and before a release. Each part has a job of its own, because
# a job may take at most six hours.
name: long
on:
  workflow_call:
  workflow_dispatch:
    inputs:
      seed:
        description: The seed of a run to repeat. By default, each part chooses a new one and prints it.
        type: string
permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v6
      # Every job starts with the parts `format` and `compile`.
      - id: list
        shell: bash
        run: |
          parts=$(scripts/check.sh long --list | jq --null-input --raw-input --compact-output '[inputs] - ["format", "compile"]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    # The same system as in the gate.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --cgroupns=host --init
      volumes:
        - /dev:/dev
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests of upgrades build released versions from the history.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: actions/cache@v5
        with:
          path: ~/.cache/roost/released
          key: released-${{ matrix.part }}-${{ hashFiles('tests/released/versions.txt') }}
          restore-keys: released-${{ matrix.part }}-
      - uses: mamba-org/setup-micromamba@v3
      - run: .ci/run long ${{ matrix.part }}
        # This leaves time to upload the files below.
        timeout-minutes: 345
        env:
          ROOST_SEED: ${{ inputs.seed }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: long-${{ matrix.part }}
          path: |
            ~/.cache/roost/gate/*/target/tmp/simulation-*.log
            ~/.cache/roost/gate/*/target/jepsen
          include-hidden-files: true
          if-no-files-found: ignore
