#!/usr/bin/env bash
# Installs the applications of the suite consul:applications under the given directory. They are large, so
# install.sh leaves them out.
set -euo pipefail
work=${1:?the directory to install into}/applications
mkdir -p "$work"

# Several runs may begin at the same time.
exec 7>"$work/lock"
flock 7

programs=(opentofu=1.11.5 postgresql=17 vault=2.0.1)
packages=(patroni==4.1.5 psycopg2-binary==2.9.13 py-consul==1.8.0)
wanted="${programs[*]} ${packages[*]}"
[ "$wanted" != "$(cat "$work/installed" 2>/dev/null)" ] || exit 0

rm -rf "$work/programs" "$work/venv"
micromamba create --yes --quiet --prefix "$work/programs" --override-channels --channel conda-forge "${programs[@]}"
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check "${packages[@]}"
echo "$wanted" >"$work/installed"
