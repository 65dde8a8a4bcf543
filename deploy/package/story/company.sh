# shellcheck shell=bash
# The hosts of the manual's example company, on an isolated LAN. Servers and laptops are containers with systemd.
# A phone is wireguard-go in a network namespace. The caller sets `packages`, and runs in the repository's root.

: "${packages:?}"
. deploy/test/lib.sh
debian=$TOOLS/debian
work=$(mktemp -d)
# shellcheck source=deploy/package/containers.sh
. deploy/package/containers.sh
# shellcheck source=deploy/package/story/runner.sh
. deploy/package/story/runner.sh

declare -A lan_addresses=([ctl]=10.99.0.1 [web]=10.99.0.2 [db]=10.99.0.3 [nas]=10.99.0.4 [laptop]=10.99.0.5
  [services]=10.99.0.6 [dns_provider]=10.99.0.7 [phone]=10.99.0.8 [bobs-phone]=10.99.0.9)
cat >"$work/hosts" <<END
${lan_addresses[ctl]} ctl.example.net
${lan_addresses[services]} acme.example.net id.example.net
END

clean_up() {
  trap "" INT TERM
  jobs -p | xargs -r kill 2>/dev/null || true
  containers_remove
  wait
  rm -rf --one-file-system "$work"
}
trap clean_up EXIT

# Adds the user ann, who may use sudo, and the names that public DNS would have.
prepare_host() { # NAME
  on "$1" 'useradd -m ann && cat >>/etc/hosts' <"$work/hosts"
  # The root file system has no sudo.
  on "$1" 'install -m 4755 /usr/bin/setpriv /usr/local/bin/become && install /dev/stdin /usr/local/bin/sudo' <<'END'
#!/bin/sh
exec become --reuid 0 --regid 0 --clear-groups --reset-env env SUDO_USER=ann "$@"
END
}
add_host() { container_add "$1" "${lan_addresses[$1]}/24"; prepare_host "$1"; } # NAME

# Starts the hosts that Getting started asks for. Exits if this machine cannot run them.
start_company() { # SUBJECT IMAGE
  [ "$(id -u)" = 0 ] || { skip "$1 was not tested: only root can start containers"; exit 0; }
  deploy/tools.sh ip systemd-nspawn wg wireguard-go dig ping
  deploy/test/install.sh "$2"
  debian=$TOOLS/$2
  container_add ctl "${lan_addresses[ctl]}/24" || { skip "$1 was not tested: systemd does not start in a container here"; exit 0; }
  prepare_host ctl
  add_host web
  add_host db
  chmod 777 "$work/shared"
  cp "$packages"/cvlan-{controller,gateway}_*.deb "$work/shared"
}

# Runs the install command that the last command has printed.
install_agents() { # HOST…
  local install_command machine
  install_command=$(grep curl "$output") || fail "there is no install command"
  for machine in "$@"; do type_command "$machine" "$install_command" || fail "the install command on $machine"; done
}

in_namespace() { ip netns exec "$lan-$1" "${@:2}"; } # NAME COMMAND…
# Prints the IPv4 values of a setting in a phone's file.
read_setting() { sed -n "s/^$2 = //p" "$work/$1.conf" | tr -s ', ' '\n' | grep -E '^[0-9./]+$'; } # PHONE SETTING

# Does what WireGuard's app does with a file. The file replaces the phone's previous one.
import_file() { # PHONE FILE
  local device=wg$$-${lan_addresses[$1]##*.} prefix
  grep -E '^(\[(Interface|Peer)\]|[A-Za-z]+ = )' "$2" >"$work/$1.conf" || fail "there is no WireGuard file"
  if [ ! -e "/run/netns/$lan-$1" ]; then
    lan_join "$1" "${lan_addresses[$1]}/24"
    ip netns exec "$lan-$1" wireguard-go -f "$device" >"$work/$1.log" 2>&1 &
    await test -S "/run/wireguard/$device.sock"
  fi

  grep -vE '^(Address|DNS|MTU) = ' "$work/$1.conf" | sed "s/ctl.example.net/${lan_addresses[ctl]}/" >"$work/$1.wg"
  in_namespace "$1" wg setconf "$device" "$work/$1.wg"
  # Without an address, the interface loses its routes too.
  in_namespace "$1" ip -4 address flush dev "$device"
  in_namespace "$1" ip address add "$(read_setting "$1" Address)" dev "$device"
  in_namespace "$1" ip link set "$device" up
  for prefix in $(read_setting "$1" AllowedIPs); do in_namespace "$1" ip route replace "$prefix" dev "$device"; done
}

# Prints the IPv4 address that a host or a phone gets for a name of the CVLAN.
resolve() { # CLIENT NAME
  if [ -e "$work/$1.conf" ]; then
    in_namespace "$1" dig +short +time=1 +tries=1 "@$(read_setting "$1" DNS | head -1)" "$2.office.internal"
  else
    on "$1" "getent ahostsv4 $2.office.internal" | awk 'NR == 1 { print $1 }'
  fi | grep -xE '[0-9.]+'
}
pings() { in_namespace "$1" ping -n -c 1 -W 1 "$2" >"$output" 2>&1; } # CLIENT ADDRESS
reaches() { local address; address=$(resolve "$1" "$2") && pings "$1" "$address"; } # CLIENT NAME
