# The guides for operators with the commands of the manual, on the machines of scripts/package-test.sh: encrypt, require authentication,
# replace a dead machine, back up and restore. A provider stays registered meanwhile.

# home N: the administrator's home directory on a machine, as seen from here. The commands of the guides leave their files there.
home() { echo "$machines/$1/system/root"; }
# follow N: runs commands on a machine, as its administrator and in that directory.
follow() {
    { echo "cd /root; [ ! -e login ] || . ./login"; cat; } >"$machines/script"
    ip netns exec "roost-$1" chroot "$machines/$1/system" bash -euo pipefail -s <"$machines/script" >"$machines/guide" 2>&1 ||
        failed "$(cat "$machines/script" "$machines/guide")"
}
incarnation() { roost 2 --json service get web | sed -n 's/.*"incarnation":\([0-9]*\).*/\1/p'; }
stays() { is "the registration $1" "$(incarnation)" "$registered"; }

roost 1 run --service web --addr 10.77.0.1:9001 -- sleep 600 >"$machines/provider" 2>&1 &
until registered=$(incarnation 2>/dev/null) && [ -n "$registered" ]; do sleep 0.1; done

# Machine 4 has the key of the authority, and no node yet.
code SECURITY "1. Encrypt with TLS" 1 >"$machines/certificates"
sed 1q "$machines/certificates" | follow 4
for n in 1 2 3 4; do sed "1d; s/roost-1 10.0.0.1/roost-$n 10.77.0.$n/" "$machines/certificates" | follow 4; done
encrypt() { # encrypt N: gives a node its certificate.
    cp "$(home 4)"/certs/{ca.crt,"roost-$1".*} "$(home "$1")"
    sed -n 's/.*`\(install -g roost [^`]*\)`.*/\1/p' docs/operations/SECURITY.md | sed "s/roost-1/roost-$1/" | follow "$1"
}
for n in 1 2 3; do
    encrypt "$n"
    code SECURITY "1. Encrypt with TLS" 2 | sed "s/roost-1/roost-$n/" >>"$machines/$n/system/etc/roost/node.toml"
    code OPERATIONS "Restart a node" 1 | follow "$n"
done
stays "after the nodes have certificates"

{
    # The nodes have just restarted, so the command would wait until they know all their clients.
    code SECURITY "2. Require authentication" 1 | sed 's/^roost access require$/& --force/'
    code SECURITY "2. Require authentication" 2
    echo 'echo "export ROOST_CA=/etc/roost/ca.crt ROOST_ENDPOINTS=$ROOST_ENDPOINTS ROOST_AUTH=$ROOST_AUTH" >login'
} | follow 4
stays "after logins are required"
cp "$(home 4)/login" "$(home 1)"

# This cluster was configured without `roost prepare`.
kill -9 "$(cat "$machines/3/system/run/roost.pid")"
code OPERATIONS "Replace a dead machine" 1 | grep -v cluster/env | follow 1
sed 's/roost-1/roost-4/; s/^id = .*/id = 4/' "$machines/1/system/etc/roost/node.toml" >"$machines/4/system/etc/roost/node.toml"
encrypt 4
code OPERATIONS "Replace a dead machine" 3 | follow 4
code OPERATIONS "Replace a dead machine" 4 | follow 1
is "the voters" "$(grep -cE '^[124] +(leader|voter) ' "$machines/guide")" 3
stays "after a machine is replaced"

# As cron does it, without a login.
backup=$(sed -n 's/^    0 3 \* \* \*  root  roost //p' docs/operations/BACKUP.md)
# shellcheck disable=SC2086
roost 1 $backup >/dev/null
for n in 1 2 4; do control "$n" stop roost; done
for n in 1 2 4; do
    rm -rf "$machines/$n/system/var/lib/roost"/*
    control "$n" start roost
done
code BACKUP Restore 1 | sed 1q | follow 1
until [ -n "$(incarnation 2>/dev/null)" ]; do sleep 0.1; done
echo 'roost create /restored' | follow 1

for part in "MONITORING/Alerts and graphs" OPERATIONS/Quotas POLICIES/Policies "POLICIES/Health probes" "POLICIES/Admission rules" \
    NOTIFICATIONS/Notifications "SERVICES/Curator and Spring Cloud" "SERVICES/A layout of your own" \
    "TRAFFIC/Change weight, status or labels" "TRAFFIC/Remove crashed instances sooner"; do
    # The admission rules of the manual refuse the instances that this test has registered.
    code "${part%%/*}" "${part#*/}" 1 | sed '/"who"/s/ --reason / --force --reason /' | follow 1
done
echo "package-test: the guides for operators do what they say"
