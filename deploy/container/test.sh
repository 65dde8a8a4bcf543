#!/usr/bin/env bash
# Finds misspelt fields in the compose file, the chart and the sidecar, without a container engine and without a
# Kubernetes cluster.
set -euo pipefail
cd "$(dirname "$0")"
. ../test/lib.sh
../test/install.sh kubernetes-validate helm

kubernetes() { kubernetes-validate --strict "$@" >"$out" 2>&1 || { cat "$out" >&2; exit 1; }; }
out=$(mktemp)
trap 'rm -f "$out"' EXIT

check-jsonschema --builtin-schema vendor.compose-spec compose.yaml >"$out" 2>&1 || { cat "$out" >&2; exit 1; }
kubernetes sidecar.yaml

values=(--set people.url=https://vpn.example:8443 --set 'machines.urls={https://k1.example:30444}')
helm lint --strict --quiet helm "${values[@]}"
for more in replicas=1 replicas=3 replicas=5,founded=true,spread=preferred; do
  helm template cvlan helm "${values[@]}" --set "$more" | kubernetes -
done
