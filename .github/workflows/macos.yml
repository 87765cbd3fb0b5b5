# Builds roost and its tests on macOS, and uses a local cluster there. macOS is only for development,
# so a release does not depend on this workflow.
name: macos
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read

jobs:
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - run: cargo test --locked --workspace --no-run
      - run: cargo test --locked --workspace --lib -- platform tree
      - name: Start a cluster, and write and read a znode
        timeout-minutes: 15
        run: |
          /bin/bash scripts/dev.sh --strict &
          cluster=$!
          until curl --silent --fail http://127.0.0.1:8081/readyz; do
            kill -0 "$cluster"
            sleep 1
          done

          target/debug/roost create /color blue
          test "$(target/debug/roost get /color)" = blue
          kill "$cluster"
          wait "$cluster"
