# Runs the tests that take too long for the gate: the long run, the mutants and the fuzzers.
name: weekly
on:
  schedule:
    - cron: "23 1 * * 6"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  long:
    uses: ./.github/workflows/long.yml

  list:
    runs-on: ubuntu-24.04
    outputs:
      mutants: ${{ steps.list.outputs.mutants }}
      fuzzers: ${{ steps.list.outputs.fuzzers }}
    steps:
      - uses: actions/checkout@v6
      # Each mutant is compiled separately, and a job may take at most six hours, so a job gets only five.
      - id: list
        shell: bash
        run: |
          as_json() { jq --null-input --raw-input --compact-output '[inputs]'; }
          mutants=$(scripts/mutants.sh --list | xargs --max-args 5 | as_json)
          fuzzers=$(basename --suffix .rs fuzz/fuzz_targets/*.rs | as_json)
          printf '%s\n' "mutants=$mutants" "fuzzers=$fuzzers" >>"$GITHUB_OUTPUT"

  mutants:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        names: ${{ fromJSON(needs.list.outputs.mutants) }}
    runs-on: ubuntu-24.04
    # The same system as in the gate, because the tests that cut the power mount file systems.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --cgroupns=host --init
      volumes:
        - /dev:/dev
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/prepare
      - run: scripts/install-test-tools.sh
      - run: scripts/mutants.sh ${{ matrix.names }}

  fuzz:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(needs.list.outputs.fuzzers) }}
    runs-on: ubuntu-24.04
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v6
      - run: scripts/fuzz.sh 1800 ${{ matrix.target }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: fuzz-${{ matrix.target }}
          path: fuzz/artifacts
