#!/usr/bin/env bash
# Installs the Debian package on three machines and starts a cluster with the commands of docs/operations/INSTALL.md. Each machine is this
# system with changes in memory and a network of its own, so nothing stays. Packages the program that `cargo test` or `cargo build`
# has made, or the one that ROOST names.
set -Eeuo pipefail
cd "$(dirname "$0")/.."

if [ "${1:-}" != inside ]; then
    roost=$(realpath "${ROOST:-${CARGO_TARGET_DIR:-target}/debug/roost}")
    if [ "$(id -u)" != 0 ]; then
        echo "package-test: not root: the installation of packages is skipped"
        exit 0
    fi
    for tool in unshare ip dpkg-deb apt-get python3 npm strip objdump; do
        command -v "$tool" >/dev/null || { echo "package-test: $tool is not installed: the installation of packages is skipped"; exit 0; }
    done
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    scripts/package.sh --program "$roost" --out "$dir/packages" deb tar

    # The crate must contain every package of the workspace, and a lock file that matches them.
    scripts/package.sh --out "$dir/packages" crate
    tar --directory="$dir" -xzf "$dir"/packages/*.crate
    (cd "$dir"/roost-*/ && cargo metadata --locked --format-version 1 >/dev/null)

    scripts/package-test/contents.sh "$roost" tar crate npm

    # All processes and mounts end with the first process.
    unshare --mount --net --pid --fork --kill-child --mount-proc "$0" inside "$dir"
    exit
fi

dir=$2
failed() {
    echo "package-test: $*" >&2
    tail -n 20 "$dir"/machines/*/up/var/log/roost.log >&2 2>/dev/null || true
    exit 1
}
trap 'failed "line $LINENO failed"' ERR

mkdir "$dir/machines"
mount -t tmpfs tmpfs "$dir/machines"
machines=$dir/machines
# For `ip netns`.
mount -t tmpfs tmpfs /run

# machine NAME LOWER: a system in memory above another one.
machine() {
    local here=$machines/$1
    mkdir -p "$here"/{up,work,system}
    mount -t overlay overlay -o "lowerdir=$2,upperdir=$here/up,workdir=$here/work" "$here/system"
    mount -t proc proc "$here/system/proc"
    mount --rbind /dev "$here/system/dev"
}
# on NAME COMMAND...
on() { chroot "$machines/$1/system" "${@:2}"; }

machine base /
base=$machines/base/system
mkdir -p "$base"/{run/systemd/system,opt} "$base/tmp"
chmod 1777 "$base/tmp"
install scripts/package-test/systemctl "$base/usr/local/sbin/systemctl"
cp "$dir"/packages/*.deb "$base/opt"
printf '127.0.0.1 localhost\n10.77.0.1 roost-1\n10.77.0.2 roost-2\n10.77.0.3 roost-3\n10.77.0.4 roost-4\n' >"$base/etc/hosts"

# The blocks of shell in four parts of the manual: install, prepare, copy, start, initialise; grant, provide, look up, check;
# configure and initialise an open cluster; Kubernetes.
awk -v into="$machines/block" '
    /^## / { inside = ($0 == "## Debian and Ubuntu" || $0 == "## An open cluster" || /^## Connect /); language = "sh" }
    /^## The Kubernetes manifest / { inside = 1; language = "bash" }
    /^### Upgrade from / { inside = 0 }
    inside && $0 == "```" language { count++; block = into count; next }
    /^```/ { block = ""; next }
    block { print >block }
' docs/operations/INSTALL.md docs/reference/OPERATIONS_REFERENCE.md
is() { [ "$2" = "$3" ] || failed "$1: '$2' instead of '$3'"; }
is "blocks of shell in the manual" "$(find "$machines" -maxdepth 1 -name 'block*' | wc -l)" 12
# block N MACHINE: runs one as a reader would who has chosen a number and a secret.
secret=0123456789abcdef0123456789abcdef
block() {
    { echo "set -e; cd /opt; N=$2 SECRET=$secret"; grep -v '^N=\|^SECRET=' "$machines/block$1"; } >"$machines/script"
    case $2 in
    base) on base bash -s <"$machines/script" ;;
    *) ip netns exec "roost-$2" chroot "$machines/$2/system" bash -s <"$machines/script" ;;
    esac
}
# code PAGE HEADING N: the N-th indented block below a heading.
code() {
    awk -v heading="$2" -v wanted="$3" '
        /^#/ { inside = (substr($0, index($0, " ") + 1) == heading) }
        !inside || !/^    / { block = 0; next }
        !block { block = 1; count++ }
        count == wanted { sub(/^    (   )?/, ""); print; found = 1 }
        END { exit !found }
    ' docs/*/"$1.md" || failed "$1.md has no block $3 below \"$2\""
}
block 1 base >"$dir/apt.log" 2>&1 || failed "the package is not installed: $(cat "$dir/apt.log")"
is "the configuration" "$(on base stat -c '%U:%G %a' /etc/roost/node.toml)" "root:roost 640"
is "the data directory" "$(on base stat -c '%U:%G %a' /var/lib/roost)" "roost:roost 700"
on base bash -euc '
    source /usr/share/bash-completion/completions/roost
    complete -p roost >/dev/null
    COMP_WORDS=(roost service g) COMP_CWORD=2
    _roost roost g service
    [ "${COMPREPLY[*]}" = get ]
' || failed "bash does not complete"
if command -v groff >/dev/null; then
    warnings=$(gzip --decompress --stdout "$base"/usr/share/man/man1/roost*.gz | groff -Kutf8 -mandoc -ww -Tutf8 -z 2>&1)
    is "warnings of the manual pages" "$warnings" ""
fi

ip link add bridge type bridge
ip link set bridge up
# connect N: a machine with the package, on the network of the others.
connect() {
    machine "$1" "$machines/base/up:/"
    ip netns add "roost-$1"
    ip link add "to-$1" type veth peer name eth0 netns "roost-$1"
    ip link set "to-$1" master bridge up
    ip -netns "roost-$1" address add "10.77.0.$1/24" dev eth0
    ip -netns "roost-$1" link set lo up
    ip -netns "roost-$1" link set eth0 up
}
for n in 1 2 3 4 9; do connect "$n"; done
roost() { ip netns exec "roost-$1" chroot "$machines/$1/system" roost "${@:2}"; }
control() { ip netns exec "roost-$1" chroot "$machines/$1/system" systemctl "${@:2}"; }

# A secured cluster. Machine 9 is the one that the administrator trusts.
block 2 9 >"$machines/prepared"
# copy_files FILE: runs the `scp` commands in a file as the administrator.
copy_files() (
    # shellcheck disable=SC2317
    scp() {
        local to=${!#}
        local machine=${to#root@roost-}
        cp "${@:1:$#-1}" "$machines/${machine%%:*}/system${to#*:}"
    }
    cd "$machines/9/system/opt"
    # shellcheck disable=SC1090
    . "$1"
)
copy_files "$machines/block3"
for n in 1 2 3; do block 4 "$n"; done
! ROOST_ENDPOINTS=https://roost-1:8081 ROOST_CA=/opt/cluster/ca.crt \
    roost 9 init --member 1=roost-1:7081,roost-1:8081 2>"$machines/refused" || failed "anyone can create the cluster"
grep -q "only accepts the administrator" "$machines/refused" || failed "the error does not mention authentication: $(cat "$machines/refused")"
block 5 9 >"$machines/status" || failed "the secured cluster is not created: $(cat "$machines/status")"
grep -q '^accepts writes' "$machines/status" || failed "no secured cluster: $(cat "$machines/status")"

# Its first applications. Like a reader, the shell waits until the provider has registered.
{
    cat "$machines/block6" "$machines/block7"
    echo "trap 'kill %1; wait' EXIT"
    echo 'until roost service get web 2>/dev/null | grep -q :9001; do jobs -r | grep -q .; sleep 0.1; done'
    cat "$machines/block8" "$machines/block9"
} >"$machines/blockfirst"
block first 9 >"$machines/first" 2>&1 || failed "the first applications do not work: $(cat "$machines/first")"
grep -q '^10.77.0.9:9001 .* up ' "$machines/first" || failed "the consumer finds no provider: $(cat "$machines/first")"

! ROOST_ENDPOINTS=https://roost-2:8081 ROOST_CA=/opt/cluster/ca.crt roost 9 create /open 2>"$machines/refused" ||
    failed "the cluster requires no login"

# Machine 3 dies, and machine 4 replaces it. The administrator's shell keeps the environment of the first step.
recipe() { code OPERATIONS "Replace a dead machine" "$1"; }
kill -9 "$(cat "$machines/3/system/run/roost.pid")"
{ recipe 1; recipe 2 | grep -v '^scp '; } >"$machines/blockleave"
recipe 3 >"$machines/blockstart"
{ recipe 1 | sed -n 1p; recipe 4; } >"$machines/blockjoin"
block leave 9 >"$machines/added"
grep -qF "$(recipe 4 | sed -n 1p)" "$machines/added" || failed "the manual has another command to join: $(cat "$machines/added")"
copy_files <(recipe 2 | grep '^scp ')
block start 4
block join 9 >"$machines/status"
is "the voters after a replacement" "$(grep -cE '^[124] +(leader|voter) ' "$machines/status")" 3

for n in 1 2 3 4; do
    control "$n" stop roost
    rm -rf "$machines/$n/system/var/lib/roost"/* "$machines/$n/system/etc/roost"/*.{crt,key}
done

# An open one, which the guides for operators secure.
for n in 1 2 3; do
    block 10 "$n"
    control "$n" start roost
done
block 11 1 >"$machines/status" || failed "the cluster is not created: $(cat "$machines/status")"
grep -q '^accepts writes' "$machines/status" || failed "no cluster: $(cat "$machines/status")"

roost 1 create /written 'on machine 1'
is "what machine 3 reads" "$(roost 3 get /written)" "on machine 1"
is "the user of the node" "$(stat -c %U "/proc/$(cat "$machines/1/system/run/roost.pid")")" "$(stat -c %U "$machines/1/system/var/lib/roost")"

# Each is stopped in order and started again; the two others go on.
for n in 1 2 3; do
    control "$n" stop roost
    roost $((n % 3 + 1)) set /written "without machine $n" >/dev/null
    control "$n" start roost
done

. scripts/package-test/guides.sh

# A supervisor must not try again with this configuration.
echo 'node = 1' >"$machines/1/system/tmp/wrong.toml"
code=0
on 1 env NOTIFY_SOCKET=@nobody roost serve --config /tmp/wrong.toml 2>"$machines/wrong" || code=$?
is "the exit code for a wrong configuration" "$code" 78

# An upgrade leaves the node running and the configuration as it is. Removal stops the node and keeps its data.
on 1 bash -c 'dpkg --install /opt/*.deb' >"$machines/upgrade" 2>&1 || failed "no upgrade: $(cat "$machines/upgrade")"
grep -q 'systemctl restart roost' "$machines/upgrade" || failed "the upgrade does not say what to do: $(cat "$machines/upgrade")"
grep -q "$secret" "$machines/1/system/etc/roost/node.toml" || failed "the upgrade replaced the configuration"
control 1 is-active roost || failed "the upgrade stopped the node"
on 1 dpkg --purge roost >"$machines/purge" 2>&1 || failed "no removal: $(cat "$machines/purge")"
! control 1 is-active roost || failed "the removal does not stop the node"
for left in /usr/bin/roost /etc/roost/node.toml /usr/share/doc/roost /usr/lib/systemd/system/roost.service; do
    [ ! -e "$machines/1/system$left" ] || failed "the removal leaves $left"
done
[ -d "$machines/1/system/var/lib/roost/raft" ] || failed "the removal deletes the data"

# The pods of the StatefulSet, with the commands of the manual. In each, the node is the first process.
manifest=$PWD/packaging/kubernetes/roost.yaml
install --mode=755 packaging/container/healthy "$machines/healthy"
members=$(sed -n 's/^ *\([1-3]=roost-\)/\1/p' "$manifest" | paste -sd ' ')
# pod N COMMAND...: runs a command in a pod, as its user and with its variables. `alone` may contain a command before it.
alone=()
pod() {
    ip netns exec "roost-1$1" "${alone[@]}" chroot "$machines/1$1/system" setpriv --reuid=10001 --regid=10001 --clear-groups \
        env HOSTNAME="roost-$1" ROOST_CA=/etc/roost/ca.crt ROOST_ENDPOINTS=https://localhost:8081 ROOST_MEMBERS="$members" "${@:2}"
}
kubectl() {
    case "$1 $2" in
    "create secret")
        for n in 0 1 2; do
            connect "1$n"
            local system=$machines/1$n/system
            rm -rf "$system"/etc/roost/*
            chmod 755 "$system/etc/roost"
            install --group=10001 --mode=440 "${5#--from-file=}"/* "$system/etc/roost"
            install --directory --owner=10001 "$system/run/roost" "$system/var/lib/roost"
            cp "$machines/healthy" "$system"
            echo "10.77.0.1$n roost-$n.roost-nodes.default.svc" >>"$machines/pods"
        done
        ;;
    "apply -f")
        local prepare start
        prepare=$(sed -n 's/^ *- \(umask .*\)/\1/p' "$manifest")
        start=$(sed -n 's/^ *args: \[\(serve.*\)\]/roost \1/p' "$manifest" | tr -d ,)
        for n in 0 1 2; do
            cat "$machines/pods" >>"$machines/1$n/system/etc/hosts"
            pod "$n" sh -euc "$prepare"
            alone=(unshare --pid --fork --kill-child)
            # shellcheck disable=SC2086
            pod "$n" $start >"$machines/1$n/log" 2>&1 &
            containers[n]=$!
            alone=()
        done
        for n in 0 1 2; do
            until pod "$n" /healthy 2>/dev/null; do
                kill -0 "${containers[n]}" 2>/dev/null || failed "the node of pod $n has ended: $(cat "$machines/1$n/log")"
                sleep 0.1
            done
        done
        ;;
    "exec -i") pod "${3#roost-}" "${@:5}" ;;
    esac
}
(
    cd "$machines/9/system/opt"
    rm -rf cluster
    roost() { ip netns exec roost-9 chroot "$machines/9/system" sh -c 'cd /opt; exec roost "$@"' - "$@"; }
    . "$machines/block12" >"$machines/created"
    pod 2 roost status >"$machines/status" || failed "the pods are no cluster: $(cat "$machines/status")"
    grep -q '^accepts writes' "$machines/status" || failed "the pods accept no writes: $(cat "$machines/status")"
    ! pod 1 roost create /open 2>/dev/null || failed "the cluster of the pods requires no login"
    pid=${containers[0]}
    # The shell, `unshare` and the node.
    for _ in 1 2; do read -r pid <"/proc/$pid/task/$pid/children" || true; done
    kill -TERM "$pid"
    code=0
    wait "${containers[0]}" || code=$?
    is "the exit code of a container that is stopped" "$code" 0
)

# The archive, below any directory.
mkdir "$machines/local"
tar --directory="$machines/local" --strip-components=1 -xzf "$dir"/packages/*.tar.gz
"$machines/local/bin/roost" --version | grep -q '^roost ' || failed "the program of the archive does not run"

echo "package-test: a cluster of three machines runs from the installed package"
