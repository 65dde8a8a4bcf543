#!/bin/sh
# Creates a private signing key without a passphrase: deploy/package/new-key.sh release|repo FILE
# `release` is for RELEASE_KEY, and `repo` for REPO_KEY.
set -eu
kind=${1-} file=${2-}
case $#:$kind in 2:release | 2:repo) ;; *) echo "Usage: $0 release|repo FILE" >&2; exit 2 ;; esac
[ ! -e "$file" ] || { echo "$file exists already; choose another name" >&2; exit 2; }
umask 077

if [ "$kind" = release ]; then exec openssl genpkey -algorithm ed25519 -out "$file"; fi

GNUPGHOME=$(mktemp -d -p /dev/shm)
export GNUPGHOME
trap 'gpgconf --kill gpg-agent; rm -rf "$GNUPGHOME"' EXIT
# Every version of apt and rpm accepts RSA, also in FIPS mode. An expired key would stop the updates of all hosts.
gpg --batch --quiet --passphrase '' --quick-generate-key 'CVLAN packages' rsa3072 sign never
gpg --batch --armor --output "$file" --export-secret-keys
