# shellcheck shell=bash disable=SC2034 # the chapters use these variables
# The services outside CVLAN that the guides need: an ACME server, an identity provider, bob's browser and the Tailscale client.

: "${work:?}" "${lan:?}" "${output:?}"
web_url=https://ctl.example.net:8443
acme_directory=https://acme.example.net:14000/dir
issuer=http://id.example.net:8080
client_secret=the-secret-of-the-story
# The example of RFC 7636, appendix B.
pkce_verifier=dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk
pkce_challenge=E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM

start_services_host() {
  lan_join services "${lan_addresses[services]:?}/24"
  ip -n "$lan-services" link set lo up
}

# Starts a program on the host `services`, with the LAN's names. `ip netns exec` has unshared the mounts.
# shellcheck disable=SC2016 # the inner shell expands it
start_service() { # NAME COMMAND…
  ip netns exec "$lan-services" sh -c 'mount --bind "$0" /etc/hosts && exec env -i PATH="$PATH" "$@"' "$work/hosts" "${@:2}" \
    >"$work/$1.log" 2>&1 &
}

# Pebble is Let's Encrypt's test server. It validates challenges through public DNS, as the real one does.
start_acme_server() {
  local address=${lan_addresses[services]:?}
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=acme.example.net -days 2 \
    -addext "subjectAltName=DNS:acme.example.net,IP:$address" -addext basicConstraints=CA:FALSE \
    -keyout "$work/acme.key" -out "$work/acme.pem" 2>"$output" || fail "openssl"
  cat >"$work/pebble.json" <<END
{"pebble": {"listenAddress": "$address:14000", "managementListenAddress": "$address:15000", "httpPort": 80, "tlsPort": 443,
  "certificate": "$work/acme.pem", "privateKey": "$work/acme.key"}}
END
  # A renewal with a reused authorisation would need no challenge.
  start_service pebble PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 \
    pebble -config "$work/pebble.json" -dnsserver "${resolver_address:?}:53"
  await in_namespace services curl -fs --noproxy '*' --cacert "$work/acme.pem" -o "$work/root.pem" "https://$address:15000/roots/0"
}

# The ACME server and its CA take the place of the public CAs.
trust_public_cas() { # HOST
  cat "$work"/{acme,root}.pem | on "$1" 'install -D -m 644 /dev/stdin /etc/ssl/certs/ca-certificates.crt'
}
browser_trusts_controller() { type_command laptop "curl -fsS -o /dev/null $web_url/"; }

start_provider() { # REDIRECT-URI
  start_service provider node deploy/package/story/provider.mjs "$issuer" "$client_secret" "$1"
  await type_command laptop "curl -fsS $issuer/.well-known/openid-configuration"
}

# curl follows the redirects of a login as a browser does.
install_browser() {
  on laptop 'install /dev/stdin /usr/local/bin/xdg-open' <<'END'
#!/bin/sh
exec curl -fsSL --cookie '' "$1"
END
}

# Logs bob in at the provider, and sets `session`.
log_in_bob() {
  local grant
  type_command laptop "xdg-open '$web_url/api/v1/auth/start?tenant=main&return=paste&challenge=$pkce_challenge'" || return
  grant=$(grep -oP '<pre>\K[^.]+' "$output") || return
  type_command laptop "curl -sS --fail-with-body --json '{\"grant\": \"$grant\", \"verifier\": \"$pkce_verifier\"}' $web_url/api/v1/auth/redeem" &&
    session=$(jq -er .accessToken "$output")
}

# Sends a request of the page "My machines".
request_as_bob() { # METHOD PATH BODY
  log_in_bob || fail "bob cannot log in"
  type_command laptop "curl -sS --fail-with-body -X $1 -H 'Authorization: Bearer $session' --json '$3' $web_url/api/v1/me/$2" ||
    fail "$1 me/$2"
}

# The web UI generates the key pair, and puts the private key into the file that the controller returns.
issue_bobs_file() { # METHOD PATH [FIELDS]
  local key
  key=$(wg genkey)
  request_as_bob "$1" "$2" "{${3:+$3, }\"wgPublicKey\": \"$(wg pubkey <<<"$key")\"}"
  jq -r --arg key "$key" '.file | .beforeKey + $key + .afterKey' "$output" >"$work/issued.conf"
  import_file bobs-phone "$work/issued.conf"
}

# This build of the stock client cannot upload logs, and the LAN has no outside route. It orders certificates from Pebble.
start_tailscale() {
  on laptop 'install /dev/stdin /usr/local/bin/tailscaled && ln -s tailscaled /usr/local/bin/tailscale' <"$TOOLS/tailscale-full/tailscaled"
  on laptop "systemd-run --quiet --unit tailscaled -E TS_DISABLE_PORTMAPPER=1 -E TS_DEBUG_FIREWALL_MODE=nftables \
    -E TS_DEBUG_ACME_DIRECTORY_URL=$acme_directory tailscaled --no-logs-no-support --statedir /var/lib/tailscale"
  await type_command laptop 'sudo tailscale status --json'
}
