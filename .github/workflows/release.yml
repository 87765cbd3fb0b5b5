# Publishes a version when its tag is pushed. A run that is started by hand is a dry run, and uploads
# nothing but the workflow's own artifacts. CONTRIBUTING.md lists the settings that a release needs.
name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
env:
  ROOST_REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
  ROOST_REGISTRY: ${{ vars.ROOST_REGISTRY }}

jobs:
  # An upload cannot be taken back, so these mistakes have to be found before the first one.
  preconditions:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - name: The tag names the version of the source, which the changelog lists as released
        if: github.event_name == 'push'
        run: |
          version=$(scripts/package/version.sh)
          test "$GITHUB_REF_NAME" = "v$version"
          grep -Fx "## $version" CHANGELOG.md
      # A missing secret only fails its own upload, which can be repeated.
      - name: The container registry is set, because the chart contains its name
        if: github.event_name == 'push'
        run: test -n "$ROOST_REGISTRY"

  gate:
    needs: preconditions
    uses: ./.github/workflows/gate.yml

  long:
    needs: preconditions
    uses: ./.github/workflows/long.yml

  binaries:
    needs: preconditions
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The packages need the C library of this system or a newer one.
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v6
      # The packages take their timestamps from the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: scripts/package/update-notices.sh --check
      - run: rustup component add llvm-tools
      - run: scripts/package.sh --pgo deb tar
      - uses: actions/upload-artifact@v7
        with:
          name: binaries-${{ matrix.runner }}
          path: target/packages/roost*
          if-no-files-found: error

  image:
    needs: preconditions
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v6
      - run: scripts/package.sh image
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.runner }}
          path: target/packages/roost*
          if-no-files-found: error

  # The packages that are the same for every processor. The runner comes with Cargo, pip, npm and Helm.
  sources:
    needs: preconditions
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - run: scripts/package.sh crate sdk wheel npm chart
      - uses: actions/upload-artifact@v7
        with:
          name: sources
          path: target/packages/roost*
          if-no-files-found: error

  test:
    needs: [binaries, image, sources]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          path: target/packages
          merge-multiple: true
      - run: scripts/package-test/release.sh target/packages
      - run: scripts/package/publish.sh --dry-run target/packages sdk wheel npm image chart github

  # Each destination has a job of its own, which gets only its secret and can be repeated alone.
  publish:
    if: github.event_name == 'push'
    needs: [gate, long, test]
    strategy:
      fail-fast: false
      matrix:
        destination: [sdk, wheel, image, chart]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          path: target/packages
          merge-multiple: true
      - run: scripts/package/publish.sh --upload target/packages ${{ matrix.destination }}
        env:
          CARGO_REGISTRY_TOKEN: ${{ matrix.destination == 'sdk' && secrets.CARGO_REGISTRY_TOKEN || '' }}
          PYPI_TOKEN: ${{ matrix.destination == 'wheel' && secrets.PYPI_TOKEN || '' }}
          REGISTRY_PASSWORD: ${{ (matrix.destination == 'image' || matrix.destination == 'chart') && secrets.REGISTRY_PASSWORD || '' }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}

  # npm needs no secret. It trusts this workflow, which proves its identity with an OpenID Connect token.
  npm:
    if: github.event_name == 'push'
    needs: [gate, long, test]
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v6
      # Trusted publishing needs npm 11.5.1 or later, which the runner's own Node.js does not have.
      - uses: actions/setup-node@v6
        with:
          node-version: 24
          package-manager-cache: false
      - uses: actions/download-artifact@v8
        with:
          path: target/packages
          merge-multiple: true
      - run: scripts/package/publish.sh --upload target/packages npm

  # The release with the binaries does not wait for any registry.
  github:
    if: github.event_name == 'push'
    needs: [gate, long, test]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          path: target/packages
          merge-multiple: true
      - run: scripts/package/publish.sh --upload target/packages github
        env:
          GH_TOKEN: ${{ github.token }}
