#!/usr/bin/env bash
# Builds the consumers in examples/streams, in a copy below the directory that is given. A language is built again only if its
# files have changed.
set -euo pipefail
work=$(realpath "${1:?the directory of scripts/clients/install.sh}")
here=$(realpath "$(dirname "$0")")
examples=$here/../../examples/streams

build() {
    case $1 in
    go)
        # shellcheck source=scripts/clients/go/settings.sh
        . "$here/go/settings.sh"
        PATH=$work/go/bin:$PATH go build -o bin/ ./...
        ;;
    java) MAVEN_OPTS=-XX:TieredStopAtLevel=1 mvn --batch-mode --quiet compile dependency:copy-dependencies ;;
    python) "$work/venv/bin/pip" install --quiet --disable-pip-version-check --target packages --requirement requirements.txt ;;
    javascript) npm ci --no-audit --no-fund --loglevel=error ;;
    esac
}

for language in go java python javascript; do
    copy=$work/streams/$language
    checksum=$(cd "$examples/$language" && find . -type f -print0 | sort -z | xargs -0 sha256sum | sha256sum)
    [ "$checksum" != "$(cat "$copy/checksum" 2>/dev/null)" ] || continue

    rm -rf "$copy"
    mkdir -p "$work/streams"
    cp -r "$examples/$language" "$copy"
    (cd "$copy" && build "$language")
    echo "$checksum" >"$copy/checksum"
done
