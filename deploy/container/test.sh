#!/usr/bin/env bash
# Validates the Compose file, the Helm chart and the sidecar against their schemas. It needs no container engine or cluster.
set -euo pipefail
cd "$(dirname "$0")"
. ../test/lib.sh
../test/install.sh kubernetes-validate helm

kubernetes() { kubernetes-validate --strict "$@" >"$out" 2>&1 || { cat "$out" >&2; exit 1; }; }
out=$(mktemp)
trap 'rm -f "$out"' EXIT

check-jsonschema --builtin-schema vendor.compose-spec compose.yaml compose.dns.yaml >"$out" 2>&1 || { cat "$out" >&2; exit 1; }
kubernetes sidecar.yaml

values=(--set people.url=https://vpn.example:8443 --set 'machines.urls={https://k1.example:30444}')
helm lint --strict --quiet helm "${values[@]}"
for more in replicas=1 replicas=3 replicas=5,founded=true,spread=preferred; do
  helm template cvlan helm "${values[@]}" --set "$more" | kubernetes -
done

../tools.sh haproxy
PATH=$PATH:/usr/sbin
haproxy -c -q -f haproxy.cfg
for more in replicas=3 replicas=5,settings.CVLAN_ACME_DOMAIN=vpn.example; do
  chart=$(helm template cvlan helm "${values[@]}" --set "proxy.enabled=true,trustedProxies={10.244.0.0/16},$more")
  kubernetes - <<<"$chart"
  sed -n '/^  haproxy.cfg: |/,/^---/s/^    //p' <<<"$chart" >"$out"
  haproxy -c -q -f "$out"
done

# kubernetes.sh runs the token command of the chart's notes. The sidecar's comment must give the same one.
token_command() { grep -A1 'cvlanctl token create .*--ephemeral' "$1" | sed 's/^[# ]*//'; }
printed=$(token_command helm/templates/NOTES.txt) || { echo "the chart's notes create no ephemeral token" >&2; exit 1; }
[ "$printed" = "$(token_command sidecar.yaml)" ] || { echo "the chart and the sidecar create different tokens" >&2; exit 1; }

# Port 80 of the Service must target the controller's listener for ACME challenges.
check_acme() { # VALUES PORT
  local chart part
  chart=$(helm template cvlan helm "${values[@]}" --set "settings.CVLAN_ACME_DOMAIN=vpn.example,$1")
  kubernetes - <<<"$chart"
  for part in '{name: acme, port: 80, targetPort: acme}' "{name: acme, containerPort: $2}" ":$2\"" 'name: CVLAN_ACME_LISTEN'; do
    [ "$(grep -cF "$part" <<<"$chart")" = 1 ] || { echo "with $1 the chart must contain this once: $part" >&2; exit 1; }
  done
}
check_acme ipFamilyPolicy=PreferDualStack 8080
check_acme settings.CVLAN_ACME_LISTEN=0.0.0.0:8081 8081
if helm template cvlan helm "${values[@]}" | grep -i acme; then echo "the chart opens port 80 without ACME" >&2; exit 1; fi

# Port 53 of the Service must target the name server on UDP and TCP, also with the proxy. It is closed by default.
check_dns() { # VALUES
  local chart part
  chart=$(helm template cvlan helm "${values[@]}" --set "dns.enabled=true,$1")
  kubernetes - <<<"$chart"
  for part in '{name: dns, port: 53, targetPort: dns}' '{name: dns-udp, port: 53, targetPort: dns-udp, protocol: UDP}' \
    '{name: dns, containerPort: 8053}' '{name: dns-udp, containerPort: 8053, protocol: UDP}' 'name: CVLAN_DNS_LISTEN' '"[::]:8053"'; do
    [ "$(grep -cF "$part" <<<"$chart")" = 1 ] || { echo "with $1 the chart must contain this once: $part" >&2; exit 1; }
  done
  helm template cvlan helm "${values[@]}" --set "dns.enabled=true,$1" --show-only templates/dns.yaml >"$out"
  if grep cvlan-proxy "$out"; then echo "with $1 port 53 leads to the proxy" >&2; exit 1; fi
}
check_dns ipFamilyPolicy=PreferDualStack,dns.annotations.a=b
check_dns 'proxy.enabled=true,trustedProxies={10.244.0.0/16}'
# `helm upgrade --reuse-values` has no section `dns`.
for more in replicas=3 dns=null; do
  helm template cvlan helm "${values[@]}" --set "$more" >"$out"
  if grep -E 'DNS_LISTEN|[Pp]ort: (80)?53' "$out" compose.yaml; then echo "port 53 is open by default" >&2; exit 1; fi
done
helm template cvlan helm "${values[@]}" --set dns.enabled=true,settings.CVLAN_DNS_LISTEN=:: >"$out" 2>&1 || true
grep -q 'remove it from settings' "$out" || { echo "the chart accepts two values of CVLAN_DNS_LISTEN" >&2; exit 1; }
