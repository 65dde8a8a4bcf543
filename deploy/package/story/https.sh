# shellcheck shell=bash
# The chapter on HTTPS for services. Meanwhile the controller's host runs systemd-resolved, its gateway and an agent.

wiki=wiki.vpn.example.net
# The check requires a public address. This one exists only on the containers' LAN.
public_address=11.0.0.1

chapter_https() {
  prepare_https_hosts
  delegate_zone

  run_guide https.md 'Obtain a certificate'
  await peers_trust_wiki
  query_public_dns $wiki || fail "the resolver does not respond"
  grep -Pzq 'status: NOERROR.*\n.*ANSWER: 0,' "${output:?}" || fail "public DNS reveals something about $wiki"
  ! type_command db "sudo cvlancli acme-hook present _acme-challenge.$wiki. $(printf %043d 0)" || fail "db has web's name"
  grep -q "no record $wiki has db as its target" "$output" || fail "the hook on db fails for another reason"

  run_guide https.md Renewal
  check_unattended_renewal web db $wiki
  run_guide https.md 'A wildcard with Caddy'
  check_unattended_renewal db web grafana.apps.vpn.example.net

  open_guide https.md lego
  # Debian has lego 4, which needs the changes that the guide names.
  replace 'lego run' "lego --server ${acme_directory:?}"
  replace --deploy-hook 'run --run-hook'
  run_rest
  on web "openssl x509 -noout -checkhost $wiki -in /etc/lego/certificates/$wiki.crt" | grep -q 'does match' || fail "lego has no certificate"

  open_guide https.md 'Tailscale apps'
  replace LAPTOP-ID "$(on ctl 'cvlanctl node get laptop -o json' | jq -er .id)"
  run_rest

  # The later guides do not know this node.
  type_command ctl 'sudo cvlancli leave --yes && cvlanctl node delete ctl --yes' || fail "ctl cannot leave"
  conditions+=(zone_is_healthy db_trusts_wiki)
}

prepare_https_hosts() {
  local machine
  use_systemd_resolved ctl
  add_public_address
  in_namespace services ip route add $public_address dev eth0
  sed -i '/^ctl\.example\.net\. 1 A /d' "${work:?}/example.net.zone"
  add_public_record "ctl.example.net. 1 A $public_address"
  type_command ctl 'cvlanctl token create --install --expires 1h' || fail "token create"
  install_agents ctl

  for machine in web db; do
    use_resolver $machine
    trust_public_cas $machine
    # certbot's default is Let's Encrypt. Without a terminal, it would also pause for up to 8 minutes before a renewal.
    on $machine "printf '%s\n' 'server = ${acme_directory:?}' 'no-random-sleep-on-renew = true' >>/etc/letsencrypt/cli.ini"
  done
  on web 'systemctl start nginx'
  on db 'systemctl start caddy'
  for machine in web db laptop; do
    on $machine 'systemd-run --quiet --unit backend python3 -m http.server --bind 127.0.0.1 --directory /srv 3000'
  done
}

add_public_address() { on ctl "ip address add $public_address dev lo"; }

delegate_zone() {
  local record='vpn.example.net. NS ctl.example.net.'
  open_guide https.md 'Delegate a zone'
  # lego finds the name server's private address in the hosts file.
  replace CVLAN_DNS_LISTEN=203.0.113.5 "CVLAN_DNS_LISTEN=$public_address,${lan_addresses[ctl]:?}"
  replace '(203.0.113.5)' "($public_address)"
  run_through ' zone set '

  ! zone_is_healthy || fail "the check passes without the NS record"
  grep -qF "add \`$record\`" "$output" || fail "the check does not name the missing record"
  add_public_record "${record/ NS / 1 NS }"
  await zone_is_healthy
  run_rest
}
zone_is_healthy() { type_command ctl 'cvlanctl tenant zone check main'; }

# The name must lead to web's address in the CVLAN, so the connection takes the tunnel.
trusts_wiki() { # HOST
  local address
  address=$(resolve "$1" web) && prints "$1" "curl -4fsS -o /dev/null -w '%{remote_ip}\n' https://$wiki" "$address"$'\n'
}
db_trusts_wiki() { trusts_wiki db; }
peers_trust_wiki() { trusts_wiki db && trusts_wiki laptop && trusts_wiki ctl; }

# Starts the service of certbot's timer. A peer must then get a new certificate from the web server.
check_unattended_renewal() { # SERVER PEER NAME
  local before
  before=$(served_serial "$2" "$3") || fail "$2 does not trust $3"
  on "$1" "sed -i 's/^[# ]*renew_before_expiry.*/renew_before_expiry = 10 years/' /etc/letsencrypt/renewal/*.conf"
  on "$1" 'systemctl start certbot.service || { journalctl -n 30 -u certbot; false; }' >"$output" 2>&1 || fail "the renewal on $1"
  await serves_another "$2" "$3" "$before"
  echo "$1 has renewed the certificate of $3, and $2 trusts it"
}
served_serial() { # PEER NAME
  on "$1" "openssl s_client -verify_return_error -verify_hostname $2 -connect $2:443 | openssl x509 -noout -serial" </dev/null 2>"$output"
}
serves_another() { local serial; serial=$(served_serial "$1" "$2") && [ "$serial" != "$3" ]; } # PEER NAME SERIAL
