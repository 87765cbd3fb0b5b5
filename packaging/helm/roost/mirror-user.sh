#!/bin/sh
# Creates the mirror's user as soon as the cluster exists. The grants come first, so that the
# mirror never authenticates without them.
set -eu
user=$(cut -d: -f1 /etc/roost/mirror-login)
until roost access grant register '/services/**' --to "user:$user"; do sleep 2; done
roost access grant register '/ns/*/services/**' --to "user:$user"
cut -d: -f2- /etc/roost/mirror-login | roost access user "$user" --password-file - --force
