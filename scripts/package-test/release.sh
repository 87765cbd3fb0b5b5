#!/usr/bin/env bash
# Uses the packages in a directory as their users will, outside the checkout. The archive's binary
# runs a cluster, the Rust example registers with it, and the other two libraries find the instance.
#
#     scripts/package-test/release.sh DIR
set -euo pipefail
packages=$(realpath "$1")
cd "$(dirname "$0")/../.."
checkout=$PWD
version=$(scripts/package/version.sh)
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/packaged-sdk")

dir=$(mktemp -d)
trap 'jobs -pr | xargs --no-run-if-empty kill; wait; rm -rf "$dir"' EXIT
cd "$dir"

fail() {
    echo "package-test: $*" >&2
    tail --lines=20 ./*.log >&2 || true
    exit 1
}

# await WHAT COMMAND...
await() {
    local deadline=$((SECONDS + 120))
    until "${@:2}" &>/dev/null; do
        [ $SECONDS -lt $deadline ] || fail "timed out while waiting for $1"
        sleep 0.2
    done
}

# Like a new application, the examples get the newest versions of the SDK's dependencies.
build_examples() {
    mkdir examples
    cp "$checkout"/examples/{provider,shards}.rs examples
    cat >Cargo.toml <<MANIFEST
[package]
name = "application"
edition = "2024"

[dependencies]
roost = { package = "roost-client", version = "=$version" }
serde_json = "1"
tokio = { version = "1", features = ["io-util", "macros", "net", "rt-multi-thread", "signal", "time"] }

[profile.dev]
debug = false
incremental = false

[patch.crates-io]
MANIFEST

    for crate in roost-core roost-net roost-client; do
        # Packaged files have a fixed time, so Cargo would take an earlier build for current.
        tar --touch -xzf "$packages/$crate-$version.crate"
        echo "$crate = { path = \"$crate-$version\" }" >>Cargo.toml
    done
    cargo build --quiet --examples --target-dir "$target"
}

build_examples
tar --strip-components=1 -xzf "$packages/roost-$version-linux-$(uname -m).tar.gz"
[ -s share/doc/roost/RUST-NOTICES.html ] || fail "the archive lacks the license notices of Rust's standard library"
python3 -m pip install --quiet --disable-pip-version-check --no-index --target python "$packages"/*.whl
npm install --prefix . --no-audit --no-fund --loglevel=error "$packages/roost-registry-$version.tgz" >/dev/null

# The cluster has the ports from 9900 to 9999, and leaves the provider's unused.
export ROOST_ENDPOINTS=127.0.0.1:9900
provider=127.0.0.1:9905
bin/roost dev --ephemeral --nodes 1 --base-port 9900 &>cluster.log &
await "the cluster" bin/roost --timeout 1s services
"$target/debug/examples/provider" web $provider &>provider.log &
await "the Rust provider" sh -c "bin/roost service get web | grep -F $provider"

found=$(PYTHONPATH=python python3 -c 'import roost; print(roost.service("web").pick())')
[ "$found" = $provider ] || fail "the wheel finds '$found'"
found=$(node --input-type=module --eval 'import { service } from "roost-registry"; console.log(String(await service("web").pick()))')
[ "$found" = $provider ] || fail "the npm package finds '$found'"

images=$(helm template roost "$packages/roost-$version.tgz" | sed -n 's/^ *image: //p' | sort --unique)
[ "$images" = "\"${ROOST_REGISTRY:+$ROOST_REGISTRY/}roost:$version\"" ] || fail "the chart installs $images"

echo "package-test: the packaged libraries work with the packaged binary"
