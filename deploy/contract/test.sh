#!/usr/bin/env bash
# Tests a controller against its OpenAPI document: deploy/contract/test.sh PROGRAMS_DIRECTORY
# SEED selects other generated requests, and EXAMPLES the number of random ones for each operation.
set -euo pipefail
programs=$(realpath "${1:?name the directory of the programs, such as target/debug}")
cd "$(dirname "$0")"
. ../test/lib.sh

# Generated requests name identity providers and webhooks, which the controller must not be able to reach.
unshare --net true 2>/dev/null || { skip "the contract test needs the privilege to create a network namespace"; exit 77; }
../test/install.sh schemathesis
document=$(realpath ../../docs/openapi.json)
openapi-spec-validator --schema 3.1 "$document"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export WAIT_TIMEOUT
isolated "$TOOLS/schemathesis/bin/python3" -B main.py "$programs" "$document" "$work"
