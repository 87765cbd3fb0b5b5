#!/bin/sh
# Installs what the tests that cut the power or decrypt backups and the faults of the chaos suite need, and a browser to look at
# a report, on Debian and Ubuntu. Run as root. Without these tools, or without root, those tests fail, and those faults are skipped.
set -eu
apt-get update --quiet
apt-get install --yes --quiet --no-install-recommends e2fsprogs xfsprogs util-linux procps perl-base \
    strace libfaketime iproute2 nftables age mawk openssl groff-base python3-pip
# The browser is large, and named differently elsewhere: without it one test fails.
apt-get install --yes --quiet --no-install-recommends chromium || echo "no chromium: the report is not looked at"
# Only this program of the package: installed whole, Prometheus would start as a service.
if ! command -v promtool >/dev/null; then
    unpacked=$(mktemp -d)
    (cd "$unpacked" && apt-get download --quiet prometheus && dpkg -x prometheus_*.deb . && install usr/bin/promtool /usr/local/bin) ||
        echo "no promtool: the alert rules are not checked"
    rm -rf "$unpacked"
fi
