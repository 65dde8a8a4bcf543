#!/usr/bin/env bash
# Follows "Three controllers with Compose" of docs/containers.md, opens port 53, starts a relay, and stops the first controller: test-compose.sh ADDRESS
# It runs on a real host of nodes/testkit, after build.sh. Debian's HAProxy replaces the image from a registry.
set -euo pipefail
work=$(mktemp -d)
cp "$(dirname "$0")"/{compose.yaml,compose.dns.yaml,haproxy.cfg} "$work"
cd "$work"

wait_for() {
  local end=$((SECONDS + 120))
  until "$@"; do
    [ $SECONDS -lt $end ] || { docker compose logs --tail 20; echo "timed out: $*" >&2; exit 1; }
    sleep 1
  done
}
log_in() {
  docker logs cvlan-m1-1 >m1.log
  awk '$1 == "superadmin" { print $3; exit }' m1.log |
    cvlanctl login "https://$1:8443" --ca-pin "$(grep -om1 'sha256:[0-9a-f]*' m1.log)" --password-stdin
}
has_three_voters() { [ "$(cvlanctl cluster status --no-headers --columns role | grep -c 'leader\|voter')" = 3 ]; }
can_write() { cvlanctl tenant create "after-$SECONDS"; }
relay_listens() { docker logs cvlan-relay | grep "relays on UDP .*:$1\$"; } # PORT
serves_zone() { busybox nslookup -type=NS vpn.example.net "$1" | grep ctl.example.net && : <"/dev/tcp/$1/53"; } # ADDRESS

{ echo /usr/sbin/haproxy; ldd /usr/sbin/haproxy | grep -o '/[^ ]*'; } | tar -chT - |
  docker import --change 'CMD ["/usr/sbin/haproxy", "-db", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]' - \
    "$(sed -n 's/^ *image: \(.*haproxy.*\)/\1/p' compose.yaml)"

echo "CVLAN_HOST=$1" >.env
docker compose up -d --pull never m1 proxy
wait_for log_in "$1"
for number in 2 3; do echo "CVLAN_M${number}_TOKEN=$(cvlanctl cluster add m$number -o name)" >>.env; done
docker compose up -d --pull never
wait_for has_three_voters

cvlanctl tenant create zoned
wait_for cvlanctl tenant zone set zoned vpn.example.net --name-servers ctl.example.net
printf '%s\n' COMPOSE_FILE=compose.yaml:compose.dns.yaml "CVLAN_DNS_ADDRESS=$1" >>.env
docker compose up -d --pull never
wait_for serves_zone "$1"

# The image's user may not bind the second port.
for port in 3478 443; do
  cvlanctl cluster relay add "port-$port" --endpoint "$1:$port" 2>&1 | grep -E '^(install|echo|docker) ' | sh -e
  wait_for relay_listens $port
  docker rm --force cvlan-relay
done

docker compose stop m1
wait_for can_write
