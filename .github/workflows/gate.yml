# Runs the gate for each change. For the tag of a version, such as v0.5.0, it also builds the packages and a draft of the release.
name: gate
on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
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
      - uses: actions/checkout@v4
        with:
          # The tests of upgrades build released versions from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v4
        with:
          path: ~/.cache/roost
          key: gate-${{ github.sha }}
          restore-keys: gate-
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run

  packages:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: gate
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The packages need the C library of this system or a newer one.
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v4
      # The packages take their timestamps from the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Compare the tag with the version of the source
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: scripts/package.sh deb tar
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages/roost*
          if-no-files-found: error

  # The packages that are the same for every processor. The runner comes with Cargo, pip and npm.
  sources:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: gate
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: scripts/package.sh crate wheel npm
      - uses: actions/upload-artifact@v4
        with:
          name: sources
          path: target/packages/roost*
          if-no-files-found: error

  image:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: gate
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - run: docker build --file packaging/container/Dockerfile --tag "roost:${GITHUB_REF_NAME#v}" .
      - run: docker save "roost:${GITHUB_REF_NAME#v}" | gzip >"roost-${GITHUB_REF_NAME#v}-image-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: roost-*-image-*.tar.gz
          if-no-files-found: error

  release:
    needs: [packages, sources, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: files
          merge-multiple: true
      - run: sha256sum roost* >SHA256SUMS
        working-directory: files
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --title "roost ${GITHUB_REF_NAME#v}" files/*
        env:
          GH_TOKEN: ${{ github.token }}
