# shellcheck shell=bash disable=SC2034 # the scripts that source this file use its variables
# Shared by the test scripts.

# The timeout of every wait, in seconds. Only a broken product reaches it, even on a busy host.
WAIT_TIMEOUT=300
# Downloaded tools outlive the checkout.
TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/cvlan/tools
export PATH=$TOOLS/bin:$PATH:/usr/sbin:/sbin
export VPP_PAPI_PYTHON=${VPP_PAPI_PYTHON:-$TOOLS/python/bin/python3}

# Reports a test that cannot run on this machine. A timeout is a failure, never a reason to skip.
skip() { echo "SKIPPED: $1"; }
# Prints the SKIPPED lines of logs and JUnit reports.
skipped_in() { { grep -sho 'SKIPPED:[^<]*' "$@" || true; } | sed "s/&apos;/'/g; s/&quot;/\"/g" | sort -u; }

# Tests talk only to local addresses, which a proxy cannot reach.
proxies_unset() { unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY; }

# Runs a command in a network namespace with only a loopback device, where that is allowed.
isolated() (
  proxies_unset
  if unshare --net true 2>/dev/null; then unshare --net sh -c 'ip link set lo up && exec "$@"' sh "$@"; else "$@"; fi
)
