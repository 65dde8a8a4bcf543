# shellcheck shell=bash
# The public DNS of the story, as two Unbound processes on the host `services`. The provider is authoritative for the root and
# for example.net. The resolver iterates from there, with minimised names in random case, as a CA's resolver does.

: "${work:?}"
resolver_address=${lan_addresses[services]:?}
provider_address=${lan_addresses[dns_provider]:?}

start_unbound() { # NAME ADDRESS SETTINGS
  cat >"$work/$1.unbound" <<END
server:
  interface: $2
  access-control: 10.99.0.0/24 allow
  username: ""
  chroot: ""
  pidfile: ""
  use-syslog: no
  do-ip6: no
  module-config: iterator
$3
END
  start_service "$1" unbound -d -c "$work/$1.unbound"
}

write_zone() { # FILE ORIGIN RECORD…
  printf '%s\n' "$2 1 SOA ns1.example.org. hostmaster.example.org. 1 60 60 60 1" "$2 1 NS ns1.example.org." "${@:3}" >"$work/$1"
}

start_public_dns() {
  ip -n "${lan:?}-services" address add "$provider_address/24" dev eth0
  write_zone root.zone . "ns1.example.org. 1 A $provider_address" 'example.net. 1 NS ns1.example.org.'
  write_zone example.net.zone example.net.
  awk '{ for (i = 2; i <= NF; i++) print $i ". 1 A " $1 }' "$work/hosts" >>"$work/example.net.zone"
  start_unbound dns-provider "$provider_address" "auth-zone:
  name: .
  zonefile: $work/root.zone
auth-zone:
  name: example.net
  zonefile: $work/example.net.zone"
  provider_pid=$!

  start_unbound resolver "$resolver_address" "  use-caps-for-id: yes
  qname-minimisation: yes
stub-zone:
  name: .
  stub-addr: $provider_address"
  await has_public_address ctl.example.net
}

# Does what the reader does at the DNS provider.
add_public_record() { echo "$1" >>"$work/example.net.zone" && kill -HUP "$provider_pid"; } # RECORD

query_public_dns() { in_namespace services dig +time=1 +tries=1 "@$resolver_address" "$@" >"${output:?}"; } # ARGUMENT…
has_public_address() { query_public_dns +short "$1" && [ -s "$output" ]; } # NAME

use_resolver() { on "$1" "echo nameserver $resolver_address >/etc/resolv.conf"; } # HOST
use_systemd_resolved() { # HOST
  on "$1" "systemctl start systemd-resolved && resolvectl dns eth0 $resolver_address &&
    ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf"
}
