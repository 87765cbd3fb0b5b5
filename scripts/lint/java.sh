#!/usr/bin/env bash
# Checks that the Java files follow Google's style, with google-java-format and Checkstyle.
# With --fix, it formats them instead. It skips the older files in exempt.txt.
#
#     scripts/lint/java.sh [--fix] [FILE...]
#
# The first run installs both tools in the target directory, which needs Maven.
set -euo pipefail
cd "$(dirname "$0")/../.."

tools=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/lint/java")
if ! cmp -s scripts/lint/pom.xml "$tools/pom.xml"; then
    rm -rf "$tools"
    mvn --batch-mode --quiet --file scripts/lint/pom.xml dependency:copy-dependencies -DoutputDirectory="$tools/lib"
    # The formatter bundles its own Guava, which must stay off Checkstyle's class path.
    mv "$tools/lib/google-java-format-all-deps.jar" "$tools/format.jar"
    cp scripts/lint/pom.xml "$tools/"
fi

fix=
if [ "${1:-}" = --fix ]; then
    fix=yes
    shift
fi

files=("$@")
if [ $# = 0 ]; then
    mapfile -t files < <(find examples scripts -name target -prune -o -name '*.java' -print |
        grep --invert-match --line-regexp --fixed-strings --file scripts/lint/exempt.txt)
fi

java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC)
if [ "$fix" ]; then
    exec "${java[@]}" -jar "$tools/format.jar" --replace "${files[@]}"
fi

status=0
if ! "${java[@]}" -jar "$tools/format.jar" --dry-run --set-exit-if-changed "${files[@]}"; then
    echo "lint: run scripts/lint/java.sh --fix to format the files above" >&2
    status=1
fi

"${java[@]}" -Dorg.checkstyle.google.severity=error -cp "$tools/lib/*" com.puppycrawl.tools.checkstyle.Main \
    -c /google_checks.xml "${files[@]}" || status=1

exit "$status"
