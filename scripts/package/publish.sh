#!/usr/bin/env bash
# Publishes the packages that scripts/package.sh has written to a directory.
#
#     scripts/package/publish.sh --dry-run DIR DESTINATION...
#     scripts/package/publish.sh --upload DIR DESTINATION...
#
# The destinations are sdk, wheel, npm, image, chart and github. A dry run does everything up to
# the upload, and prints the remaining commands. CONTRIBUTING.md lists the credentials for an upload.
# Every upload can be repeated, whether it has failed, succeeded or stopped halfway.
set -euo pipefail

usage() {
    echo "publish: $*; see the beginning of scripts/package/publish.sh" >&2
    exit 2
}

[ $# -ge 3 ] || usage "too few arguments"
case $1 in
--dry-run) dry_run=yes ;;
--upload) dry_run= ;;
*) usage "the first argument must be --dry-run or --upload" ;;
esac
packages=$(realpath "$2")
destinations=("${@:3}")

cd "$(dirname "$0")/../.."
version=$(scripts/package/version.sh)
registry=${ROOST_REGISTRY:-${dry_run:+REGISTRY}}
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

upload() {
    if [ "$dry_run" ]; then echo "publish: would run $*"; else "$@"; fi
}

# Logs in to the container registry with the given command.
log_in() {
    : "${registry:?set ROOST_REGISTRY}"
    upload "$@" "${registry%%/*}" --username "${REGISTRY_USER:-}" --password-stdin <<<"${REGISTRY_PASSWORD:-}"
}

# Cargo cannot upload a finished package, so it packages the same source again.
publish_sdk() {
    local crate missing=()
    scripts/package/prepare-libraries.sh "$scratch/source" "$version"

    # An earlier attempt may have published only some of the crates.
    for crate in roost-core roost-net roost-client; do
        if [ "$dry_run" ] || ! cargo info --registry crates-io "$crate@$version" &>/dev/null; then
            missing+=(--package "$crate")
        fi
    done
    [ ${#missing[@]} -gt 0 ] || return 0

    # scripts/package-test/release.sh has compiled them.
    cargo publish ${dry_run:+--dry-run} --locked --no-verify --manifest-path "$scratch/source/Cargo.toml" "${missing[@]}"
}

publish_wheel() {
    local wheel=$packages/roost_registry-$version-py3-none-any.whl
    python3 -m venv "$scratch/twine"
    "$scratch/twine/bin/pip" install --quiet --disable-pip-version-check --no-compile twine==6.2.0

    "$scratch/twine/bin/twine" check --strict "$wheel"
    TWINE_PASSWORD=${PYPI_TOKEN:-} upload "$scratch/twine/bin/twine" upload --non-interactive --skip-existing \
        --username __token__ "$wheel"
}

# npm finds its own credentials: the workflow's identity as a trusted publisher, or those of `npm login`.
publish_npm() {
    if [ "$(npm view "roost-registry@$version" version 2>/dev/null)" = "$version" ]; then
        echo "publish: roost-registry $version is already on npm"
        return
    fi

    npm publish ${dry_run:+--dry-run} "$packages/roost-registry-$version.tgz" || {
        echo "publish: npm trusts the workflow only after a first upload by hand; see CONTRIBUTING.md" >&2
        return 1
    }
}

# Pushes the image of each architecture, and then a tag that covers all of them.
publish_image() {
    local archive architecture tags=()
    log_in docker login

    for archive in "$packages/roost-$version"-image-*.tar.gz; do
        architecture=${archive##*-}
        tags+=("$registry/roost:$version-${architecture%.tar.gz}")
        docker load --input "$archive"
        upload docker tag "roost:$version" "${tags[-1]}"
        upload docker push "${tags[-1]}"
    done
    upload docker buildx imagetools create --tag "$registry/roost:$version" "${tags[@]}"
}

publish_chart() {
    local chart=$packages/roost-$version.tgz
    helm lint --strict "$chart"

    log_in helm registry login
    upload helm push "$chart" "oci://$registry/charts"
}

publish_github() {
    (cd "$packages" && sha256sum roost* | tee SHA256SUMS)
    local files=("$packages"/roost* "$packages/SHA256SUMS")

    # An earlier attempt may have left a release or a draft, with only some of the files.
    if [ -z "$dry_run" ] && gh release view "v$version" --json id &>/dev/null; then
        gh release upload "v$version" --clobber "${files[@]}"
        gh release edit "v$version" --draft=false
        return
    fi

    upload gh release create "v$version" --verify-tag --title "roost $version" \
        --notes "See the [changelog](${ROOST_REPOSITORY:-}/blob/v$version/CHANGELOG.md)." "${files[@]}"
}

for destination in "${destinations[@]}"; do
    declare -F "publish_$destination" >/dev/null || usage "unknown destination '$destination'"
done
for destination in "${destinations[@]}"; do
    "publish_$destination"
done
