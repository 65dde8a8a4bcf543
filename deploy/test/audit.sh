#!/usr/bin/env bash
# `make audit`: checks the dependencies against RustSec's advisories. ADVISORY_DB names a local clone of their repository.
set -euo pipefail
source=${ADVISORY_DB:+$(realpath -m "$ADVISORY_DB")}
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh
url=https://github.com/RustSec/advisory-db

if [ -n "$source" ]; then
  # The prefix is empty only at the top of a repository.
  if ! { prefix=$(git -C "$source" rev-parse --show-prefix) && [ -z "$prefix" ] && git -C "$source" cat-file -e HEAD:crates; } 2>/dev/null; then
    echo "ADVISORY_DB=$ADVISORY_DB is not a Git clone of $url" >&2
    exit 2
  fi
  git -C "$source" log -1 --format="Advisories as of %cs, from ${source//%/%%}"
  export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.$source.insteadOf" GIT_CONFIG_VALUE_0=$url
elif ! GIT_TERMINAL_PROMPT=0 timeout 60 git ls-remote -q "$url" HEAD >/dev/null 2>&1; then
  skip "the audit cannot reach $url; set ADVISORY_DB to a clone of it"
  exit 77
fi
deploy/test/install.sh cargo-deny
cargo deny check --deny advisory-not-detected advisories
