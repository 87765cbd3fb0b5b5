#!/usr/bin/env bash
# build.sh DIR: compiles main.go to DIR/program, and the programs of docs/INTEGRATION.md that need libraries to DIR/Consul, DIR/etcd and
# DIR/gRPC, unless it has done so. Go and the libraries come from Debian, are not installed, and are deleted afterwards: they take 0.7 GB.
set -euo pipefail
cd "$(dirname "$0")"
here=$PWD
programs=(program Consul etcd gRPC)
source_of() {
    if [ "$1" = program ]; then
        cat "$here/main.go"
    else
        sed -n "/^\*\*$1\*\*/,/^\`\`\`$/p" "$here/../../../docs/INTEGRATION.md" | sed '1,/^```go$/d; $d'
    fi
}
all=$(for name in "${programs[@]}"; do source_of "$name"; done)
[ "$all" != "$(cat "${1:?a directory}/sources" 2>/dev/null)" ] || exit 0
rm -rf "$1" && mkdir -p "$1"
cd "$1"
mkdir -p lists/partial archives/partial packages unpacked path/src
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | grep -v security | head -n 1)
# Only the backports have what gRPC needs for xDS. Debian 11 was the last with Consul's client, and leaves the archive some day.
for suite in trixie trixie-backports bullseye; do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main"
done >sources
# apt takes everything for missing.
touch installed
printf '%s "%s";\n' \
    Dir::Etc::SourceList "$PWD/sources" Dir::Etc::SourceParts /dev/null Dir::State::Lists "$PWD/lists" \
    Dir::State::status "$PWD/installed" Dir::Cache::Archives "$PWD/archives" Dir::Cache::pkgcache "" Dir::Cache::srcpkgcache "" \
    APT::Sandbox::User root >apt.conf
export APT_CONFIG=$PWD/apt.conf
apt-get update --quiet=2 || echo "clients: not every suite of Debian has a list" >&2
# Three large packages are left out: the programs import nothing that uses them.
apt-get install --no-install-recommends --yes --print-uris golang-go golang-etcd-server-dev \
    golang-github-envoyproxy-go-control-plane-dev golang-github-hashicorp-{go-cleanhttp,go-hclog,go-rootcerts,serf}-dev |
    sed -n "s/^'[^']*' \(golang-[^_]*\)_.*/\1/p" |
    grep -vE 'aws-sdk-go|google-api|klauspost-compress' | sort --unique >names
(cd packages && xargs apt-get download --quiet=2 <../names)
(cd packages && apt-get download --quiet=2 golang-github-hashicorp-consul-dev) || programs=(program etcd gRPC)
for package in packages/*.deb; do dpkg-deb --extract "$package" unpacked; done
for name in "${programs[@]}"; do
    mkdir "path/src/$name"
    source_of "$name" >"path/src/$name/main.go"
    echo "module $name" >"path/src/$name/go.mod"
done
GOROOT=$(echo "$PWD"/unpacked/usr/lib/go-*)
export GOROOT GOPATH=$PWD/path:$PWD/unpacked/usr/share/gocode GOCACHE=$PWD/compiled GO111MODULE=off GOTOOLCHAIN=local CGO_ENABLED=0
mkdir built
# Without optimization, inlining and debug information, the libraries compile faster.
"$GOROOT/bin/go" build -trimpath -gcflags='all=-N -l -dwarf=false' -ldflags='-s -w' -o built "${programs[@]}"
find . -mindepth 1 -maxdepth 1 ! -name built -exec rm -rf {} +
mv built/* .
rmdir built
echo "$all" >sources
