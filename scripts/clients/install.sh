#!/usr/bin/env bash
# Installs what the suites of clients need: Debian's packages (as root), and below the directory that is given HAProxy, nginx, programs in Go
# from conda-forge, and the clients for Python and Node.js. What is there already is not installed again.
set -euo pipefail
work=${1:?the directory for what is not installed for the whole system}
mkdir -p "$work"
work=$(cd "$work" && pwd)
# Several runs may begin at the same time.
exec 7>"$work/lock"
flock 7
cd "$(dirname "$0")"

packages=(
    zookeeper libzookeeper-java libzookeeper-mt-dev libcurator-client-java libcurator-framework-java
    libcurator-recipes-java libcurator-discovery-java libguava-java libslf4j-java libjackson2-databind-java
    python3-venv gcc libc6-dev libssl-dev pkg-config curl bind9-dnsutils dnsmasq-base python3-grpcio etcd-client jq shellcheck
    iproute2 procps libhttpclient5-java libjsr305-java libgeronimo-annotation-1.3-spec-java firefox-esr
)
have() {
    command -v "$1" >/dev/null
}
have javac || packages+=(default-jdk-headless)
have mvn || packages+=(maven)
have node || packages+=(nodejs)
[ -n "${CHROMIUM:-}" ] || packages+=(chromium-headless-shell)
have npm || packages+=(npm)
have python3 || packages+=(python3)
install_missing() {
    local package missing=()
    for package; do
        dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null | grep -q '^installed$' ||
            missing+=("$package")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    [ "$(id -u)" = 0 ] || { echo "clients: not root, and not installed: ${missing[*]}" >&2; exit 1; }
    export DEBIAN_FRONTEND=noninteractive
    apt-get update --quiet
    apt-get install --yes --quiet --no-install-recommends "${missing[@]}"
}
install_missing "${packages[@]}"

# Only their files and libraries: the packages would start servers.
for package in haproxy nginx; do
    [ -e "$work/$package/usr" ] && continue
    [ -e /var/lib/apt/lists/lock ] || apt-get update --quiet
    mapfile -t libraries < <(apt-cache depends "$package" | sed -n '/ libjs/d; s/^ *Depends: \(lib.*\)/\1/p')
    install_missing "${libraries[@]}"
    rm -rf "${work:?}/$package"
    mkdir "$work/$package"
    (cd "$work/$package" && apt-get download --quiet "$package" && dpkg-deb --extract "$package"_*.deb . && rm "$package"_*.deb)
done

# Debian has no Traefik, and its Prometheus cannot use Consul. actionlint checks .github/.
programs=(actionlint=1.7.12 consul=1.7.3 go-nocgo=1.26.2 grpcurl=1.9.3 prometheus=2.34.0 traefik=3.7.1)
if [ "${programs[*]}" != "$(cat "$work/go/programs" 2>/dev/null)" ]; then
    rm -rf "$work/go"
    if have micromamba; then
        micromamba create --yes --quiet --prefix "$work/go" --override-channels --channel conda-forge "${programs[@]}"
        echo "${programs[*]}" >"$work/go/programs"
    else
        echo "clients: micromamba is not installed: the suite go will fail" >&2
    fi
fi

# Programs in Go with the libraries of etcd, Consul and gRPC.
PATH=$work/go/bin:$PATH go/build.sh "$work/go-programs" ||
    echo "clients: the Go programs are not built: the suites etcd, consul, rolling and applications will fail" >&2

if ! cmp -s python/requirements.txt "$work/venv/requirements.txt"; then
    rm -rf "$work/venv"
    python3 -m venv "$work/venv"
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check --requirement python/requirements.txt
    cp python/requirements.txt "$work/venv/"
fi

# Its module has the same name as that of py-consul.
if ! [ -e "$work/python-consul/consul" ]; then
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check --target "$work/python-consul" python-consul==1.1.0
fi

# The generator's jar, and the one package that its Python clients need besides those above.
generator=7.26.0
if ! [ -e "$work/openapi/openapi_generator_cli-$generator.dist-info" ]; then
    rm -rf "$work/openapi"
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check --target "$work/openapi" \
        "openapi-generator-cli==$generator" python-dateutil==2.9.0.post0
fi

if ! cmp -s node/package-lock.json "$work/node/node_modules/package-lock.json"; then
    mkdir -p "$work/node"
    cp node/package.json node/package-lock.json "$work/node/"
    (cd "$work/node" && npm ci --no-audit --no-fund --loglevel=error)
    cp node/package-lock.json "$work/node/node_modules/"
fi

./install-streams.sh "$work" || echo "clients: the examples of streams are not built: the suite streams will fail" >&2
