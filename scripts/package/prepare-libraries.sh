#!/usr/bin/env bash
# Copies the source to a new directory, and adapts its libraries for use outside the repository.
#
#     scripts/package/prepare-libraries.sh DIR VERSION
#
# If ROOST_REPOSITORY is the repository's URL on GitHub, the READMEs link to the manual of that
# version there. Otherwise, they only name its pages.
set -euo pipefail
copy=$1 version=$2 repository=${ROOST_REPOSITORY:-}

"$(dirname "$0")/copy-source.sh" "$copy"
cd "$copy"

for library in clients/{python,javascript} src/{core,net,client}; do
    cp LICENSE "$library"
done

link="\\1 (\`\\2\` in roost's source)"
if [ -n "$repository" ]; then
    link="[\\1]($repository/blob/v$version/\\2)"
    sed -i "/^\[package\]$/a repository = \"$repository\"" src/{core,net,client}/Cargo.toml
    sed -i "/^\[project\]$/a urls.Repository = \"$repository\"" clients/python/pyproject.toml
    sed -i "1a \\  \"repository\": { \"type\": \"git\", \"url\": \"git+$repository.git\" }," clients/javascript/package.json
fi

# The text of a link can span lines.
sed -i --null-data -E "s|\[([^][]*)\]\(\.\./\.\./([^)]*)\)|$link|g" clients/{python,javascript}/README.md src/client/README.md
