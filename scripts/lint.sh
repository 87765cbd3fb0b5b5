#!/usr/bin/env bash
# Lints the Python, JavaScript, Java, Go and shell files, except the older ones in scripts/lint/exempt.txt.
# Python files outside the tests are also type-checked. Clippy covers the Rust code.
#
#     scripts/lint.sh
#
# The first run installs ruff, mypy and ESLint in the target directory. ShellCheck comes from the
# system, and scripts/clients/install.sh installs it on Debian.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=${CARGO_TARGET_DIR:-target}/lint
mkdir -p "$tools"

install_tools() {
    if ! cmp -s scripts/lint/requirements.txt "$tools/requirements.txt"; then
        python3 -m venv --clear "$tools/venv"
        "$tools/venv/bin/pip" install --quiet --disable-pip-version-check --requirement scripts/lint/requirements.txt
        cp scripts/lint/requirements.txt "$tools/"
    fi

    if ! cmp -s scripts/lint/package-lock.json "$tools/installed-lock.json"; then
        cp scripts/lint/package.json scripts/lint/package-lock.json "$tools/"
        (cd "$tools" && npm ci --no-audit --no-fund --loglevel=error)
        cp scripts/lint/package-lock.json "$tools/installed-lock.json"
    fi

    # The configuration imports packages, so it has to be next to them.
    cp scripts/lint/eslint.config.mjs "$tools/"
}

# Prints the files whose names end with one of the extensions in a regular expression.
files_with() {
    find . \( -name target -o -name node_modules -o -name .git -o -name build \) -prune -o -type f -printf '%P\n' |
        grep -E "\.($1)$" | LC_ALL=C sort | LC_ALL=C comm -23 - scripts/lint/exempt.txt
}

install_tools

status=0
files_with py | xargs --no-run-if-empty "$tools/venv/bin/ruff" check --no-cache --line-length 120 || status=1
files_with 'js|mjs|cjs' | xargs --no-run-if-empty "$tools/node_modules/.bin/eslint" --config "$tools/eslint.config.mjs" || status=1
files_with sh | xargs --no-run-if-empty shellcheck || status=1
scripts/lint/java.sh || status=1
scripts/lint/go.sh || status=1

# Tests need no type annotations. As a namespace package, examples/grpc would hide the real grpc.
files_with py | sed -E '\,^(scripts/clients/|scripts/bench/test_|tests/),d' |
    xargs --no-run-if-empty "$tools/venv/bin/mypy" --strict --follow-imports=silent --no-namespace-packages \
        --cache-dir "$tools/mypy" || status=1

exit "$status"
