#!/usr/bin/env bash
# Builds packages of this checkout in target/packages. docs/operations/INSTALL.md says how to install them.
#
#     scripts/package.sh                    those of the server: deb tar crate
#     scripts/package.sh deb                only a Debian package
#     scripts/package.sh sdk wheel npm      the libraries for Rust, Python and JavaScript
#     scripts/package.sh image chart        the container image and the Helm chart
#
#     --program FILE    packages this program, instead of building one
#     --pgo             builds the program with profile-guided optimization
#     --out DIR         writes the packages to this directory
#
#     ROOST_REPOSITORY  the repository's URL on GitHub, for the links in the libraries' READMEs
#     ROOST_REGISTRY    the HOST/NAMESPACE from which the chart pulls the image
#
# Packages take only the files that Git tracks. A package appears under its name only when it is complete.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() {
    echo "package: $*" >&2
    exit 1
}
usage() {
    echo "package: $*; see the beginning of scripts/package.sh" >&2
    exit 2
}

[ "$(uname)" = Linux ] || fail "packages can only be built on Linux"

# A program that is there already is packaged for a test, which should be quick.
program="" pgo="" level=-6 out="${CARGO_TARGET_DIR:-target}/packages" kinds=()
while [ $# -gt 0 ]; do
    case $1 in
    --program | --out)
        [ $# -gt 1 ] || usage "$1 needs a value"
        if [ "$1" = --out ]; then out=$2; else program=$2 level=-1; fi
        shift
        ;;
    --pgo) pgo=yes ;;
    deb | tar | crate | sdk | wheel | npm | image | chart) kinds+=("$1") ;;
    *) usage "unknown argument '$1'" ;;
    esac
    shift
done
[ -z "$pgo" ] || [ -z "$program" ] || usage "--pgo builds a program, so it cannot be combined with --program"
[ ${#kinds[@]} -gt 0 ] || kinds=(deb tar crate)
has() { [[ " ${kinds[*]} " == *" $1 "* ]]; }
for tool in cargo gzip tar $(if has deb; then echo dpkg-deb; fi) $(if has deb || has tar; then echo strip objdump; fi); do
    command -v "$tool" >/dev/null || fail "$tool is not installed"
done
if has wheel; then python3 -m pip --version >/dev/null || fail "pip is not installed"; fi
if has npm; then command -v npm >/dev/null || fail "npm is not installed"; fi
if has image; then command -v docker >/dev/null || fail "docker is not installed"; fi
if has chart; then command -v helm >/dev/null || fail "helm is not installed"; fi

version=$(scripts/package/version.sh)
[ -n "$version" ] || fail "Cargo.toml has no version"
# The same source gives the same package, except with --pgo.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH

mkdir -p "$out" || fail "cannot create the directory $out"
out=$(realpath "$out")
# Beside the packages, so that a finished one only has to be renamed.
scratch=$(mktemp -d "$out/.unfinished-XXXXXX") || fail "cannot write to $out"
trap 'rm -rf "$scratch"' EXIT
# The modes of files do not depend on who builds the package.
umask 022

finish() {
    mv "$scratch/$1" "$out/$1"
    echo "$out/$1"
}
pack() { # pack ARCHIVE DIRECTORY
    tar --directory="$scratch" --create --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$2" |
        gzip --no-name $level >"$scratch/$1"
}

source=$scratch/roost-$version libraries=$scratch/libraries
scripts/package/copy-source.sh "$source"
if has sdk || has wheel || has npm; then scripts/package/prepare-libraries.sh "$libraries" "$version"; fi

if has deb || has tar; then
    if [ "$pgo" ]; then
        program=$(scripts/package/build-pgo.sh)
    elif [ -z "$program" ]; then
        cargo build --locked --profile dist --bin roost
        program=${CARGO_TARGET_DIR:-target}/dist/roost
    fi
    [ -x "$program" ] || fail "$program is not a program"
    # The names of functions stay, for the backtrace of a panic.
    strip --strip-debug -o "$scratch/roost" "$program"
    scripts/package/notices.sh "$scratch/notices"
fi

# Everything that does not depend on where the program is installed, below a prefix such as /usr.
install_files() { # install_files DIRECTORY
    local share=$1/share doc=$1/share/doc/roost
    install -D --mode=755 "$scratch/roost" "$1/bin/roost"
    "$scratch/roost" man "$share/man/man1"
    gzip --no-name --best "$share/man/man1/"*
    mkdir -p "$share/bash-completion/completions" "$share/zsh/vendor-completions" "$share/fish/vendor_completions.d"
    "$scratch/roost" completions bash >"$share/bash-completion/completions/roost"
    "$scratch/roost" completions zsh >"$share/zsh/vendor-completions/_roost"
    "$scratch/roost" completions fish >"$share/fish/vendor_completions.d/roost.fish"
    "$scratch/roost" manual --site "$doc/manual" >/dev/null
    cp "$source/CHANGELOG.md" "$scratch/notices"/* "$doc"
    cp -r "$source/config" "$doc/examples"
}

make_deb() {
    local root=$scratch/deb maintainer="the authors of roost <roost@localhost>" architecture glibc needs="ca-certificates, passwd"
    architecture=$(dpkg --print-architecture)
    install_files "$root/usr"
    install -D --mode=644 packaging/systemd/roost.service "$root/usr/lib/systemd/system/roost.service"
    install -D --mode=644 packaging/debian/copyright "$root/usr/share/doc/roost/copyright"
    gzip --no-name --best >"$root/usr/share/doc/roost/changelog.gz" <<CHANGELOG
roost ($version) stable; urgency=medium

  * The changes are in /usr/share/doc/roost/CHANGELOG.md.

 -- $maintainer  $(date --utc --date="@$SOURCE_DATE_EPOCH" --rfc-email)
CHANGELOG
    mkdir -p "$root/etc/roost" "$root/DEBIAN"
    sed 's|^data_dir = .*|data_dir = "/var/lib/roost"|' config/node.toml >"$root/etc/roost/node.toml"
    chmod 640 "$root/etc/roost/node.toml"
    echo /etc/roost/node.toml >"$root/DEBIAN/conffiles"
    install --mode=755 packaging/debian/{postinst,prerm,postrm} "$root/DEBIAN"

    # The oldest libraries that have everything that the program uses.
    glibc=$(objdump -T "$scratch/roost" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1 | cut -d_ -f2)
    [ -z "$glibc" ] || needs+=", libc6 (>= $glibc)"
    if objdump -p "$scratch/roost" | grep -q 'NEEDED.*libgcc_s'; then needs+=", libgcc-s1"; fi
    cat >"$root/DEBIAN/control" <<CONTROL
Package: roost
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Section: net
Priority: optional
Installed-Size: $(du --summarize --apparent-size --block-size=1024 --exclude=DEBIAN "$root" | cut -f1)
Depends: $needs
Description: service registry, replicated by Raft
 Providers register their addresses, and consumers look them up and are told
 of every change. Clients use HTTP with JSON, or the protocol of ZooKeeper.
CONTROL
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    dpkg-deb --root-owner-group -Zgzip "-z${level#-}" --build "$root" "$scratch/roost_${version}_$architecture.deb" >/dev/null
    finish "roost_${version}_$architecture.deb"
}

make_tar() {
    local name
    name=roost-$version-linux-$(uname -m)
    install_files "$scratch/$name"
    cp LICENSE "$scratch/$name/share/doc/roost"
    mkdir -p "$scratch/$name/lib/systemd/system"
    sed 's|/usr/|/usr/local/|' packaging/systemd/roost.service >"$scratch/$name/lib/systemd/system/roost.service"
    pack "$name.tar.gz" "$name"
    finish "$name.tar.gz"
}

# The source, for `cargo install --path`. `cargo package` would leave out all crates but one.
make_crate() {
    local name=roost-$version
    pack "$name.crate" "$name"
    finish "$name.crate"
}

# scripts/package-test/release.sh compiles these crates.
make_sdk() {
    local crate
    cargo package --quiet --locked --no-verify --allow-dirty --manifest-path "$libraries/Cargo.toml" --target-dir "$scratch/cargo" \
        --package=roost-{core,net,client}
    for crate in roost-{core,net,client}-"$version.crate"; do
        mv "$scratch/cargo/package/$crate" "$scratch"
        finish "$crate"
    done
}

make_wheel() {
    python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$scratch" "$libraries/clients/python"
    finish "roost_registry-$version-py3-none-any.whl"
}

make_npm() {
    (cd "$scratch" && npm pack --loglevel=error "$libraries/clients/javascript" >/dev/null)
    finish "roost-registry-$version.tgz"
}

make_image() {
    local name
    name=roost-$version-image-$(uname -m).tar.gz
    docker build --file "$source/packaging/container/Dockerfile" --tag "roost:$version" "$source"
    docker run --rm "roost:$version" --version >&2
    docker save "roost:$version" | gzip --no-name $level >"$scratch/$name"
    finish "$name"
}

# The packaged chart has the version of roost, and installs the image of that version.
make_chart() {
    cp -r "$source/packaging/helm/roost" "$scratch/chart"
    sed -i -e "s|^  repository: roost$|  repository: ${ROOST_REGISTRY:+$ROOST_REGISTRY/}roost|" \
        -e "s|^  tag: latest$|  tag: $version|" "$scratch/chart/values.yaml"
    helm package "$scratch/chart" --version "$version" --app-version "$version" --destination "$scratch" >/dev/null
    finish "roost-$version.tgz"
}

for kind in "${kinds[@]}"; do "make_$kind"; done
