# shellcheck shell=bash
# The hosts of test.sh. Each has its own network namespace, /etc and /run. The caller's namespace is their router.
: "${bin:?}" "${work:?}"

declare -A holder=() cvland_pid=()
on() { nsenter --target "${holder[$1]}" --net --mount "${@:2}"; } # HOST COMMAND…
# Sets `started` to the process id.
start() { # HOST LOG COMMAND…
  nsenter --target "${holder[$1]}" --net --mount "${@:3}" >>"$work/$2.log" 2>&1 &
  started=$!
  disown
}
set_resolv_conf() { printf '%s\n' "${@:2}" | on "$1" tee /etc/resolv.conf >/dev/null; } # HOST LINE…

# Adds a host to the bridge of GATEWAY, as NETWORK.NUMBER. The gateway has the address NETWORK.1.
host_add() { # NAME GATEWAY BRIDGE NETWORK NUMBER NAME-SERVER
  local etc=$work/$1/etc
  mkdir -p "$etc"/{changes,overlay}
  echo '127.0.0.1 localhost' >"$etc/changes/hosts"
  echo 'hosts: files dns' >"$etc/changes/nsswitch.conf"
  echo "nameserver $6" >"$etc/changes/resolv.conf"
  unshare --net --mount sleep infinity &
  holder[$1]=$!
  disown
  until_true "$1 has its namespaces" grep -qx sleep "/proc/${holder[$1]}/comm"
  on "$2" ip link add "to-$1" master "$3" up type veth peer name eth0 netns "${holder[$1]}"
  on "$1" sh -ec "mount -t overlay overlay -o lowerdir=/etc,upperdir=$etc/changes,workdir=$etc/overlay /etc
    mount -t tmpfs tmpfs /run; mount -t sysfs sysfs /sys; ip link set lo up; ip link set eth0 up
    ip address add $4.$5/24 dev eth0; ip route add default via $4.1"
}

# Defines NAME as the files of one host, with an /etc of its own, in the network namespace of another.
view_add() { # NAME FILES-HOST NETWORK-HOST NAME-SERVER
  start "$2" "$1" nsenter --target "${holder[$3]}" --net unshare --mount sh -c \
    "mount -t tmpfs tmpfs /etc && echo nameserver $4 >/etc/resolv.conf && exec sleep infinity"
  holder[$1]=$started
  until_true "$1 has its namespaces" grep -qx sleep "/proc/$started/comm"
}

bridge_add() { # HOST BRIDGE NETWORK
  on "$1" sh -ec "ip link add $2 up type bridge; ip address add $3.1/24 dev $2; echo 1 >/proc/sys/net/ipv4/ip_forward"
}

# Adds a bridge with NAT and a forward filter, as Docker does.
docker_add() { # HOST
  bridge_add "$1" docker0 172.17.0
  on "$1" nft -f - <<'END'
table ip docker {
  chain nat { type nat hook postrouting priority 100; ip saddr 172.17.0.0/24 oifname != "docker0" masquerade; }
  chain filter { type filter hook forward priority 0; policy drop; ct state established,related accept; iifname "docker0" accept; }
}
END
}

# Starts a name server that logs its queries. medium.DOMAIN needs EDNS, and large.DOMAIN needs TCP.
server_start() { # HOST LOG ADDRESS DOMAIN RECORD…
  local log=$2 address=$3 domain=$4
  { seq -f "192.0.2.%g medium.$domain" 40; seq -f "192.0.2.%g large.$domain" 100; printf '%s\n' "${@:5}"; } >"$work/$log.hosts"
  start "$1" "$log" dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --addn-hosts="$work/$log.hosts" \
    --local=/#/ --local-ttl=3600 --listen-address="$address" --bind-interfaces --log-queries --log-facility=-
  until_true "$log has started" grep -q "read $work/$log.hosts" "$work/$log.log"
}

# Starts a system bus, and makes systemd-resolved the host's resolver. Its global settings must not reach the tunnel's link.
resolved_install() { # HOST NAME-SERVER
  on "$1" sh -ec "for file in passwd group; do sed -i /^systemd-resolve:/d /etc/\$file; done
    echo systemd-resolve:x:64053:64053::/:/bin/false >>/etc/passwd; echo systemd-resolve:x:64053: >>/etc/group
    mkdir -p /run/dbus /run/systemd /etc/systemd; rm -rf /etc/systemd/resolved.conf.d
    printf '[Resolve]\nFallbackDNS=\nDNSSEC=yes\nDNSOverTLS=yes\n' >/etc/systemd/resolved.conf
    ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf"
  cat >"$work/bus.conf" <<'END'
<busconfig>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <policy context="default">
    <allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/>
  </policy>
</busconfig>
END
  start "$1" dbus dbus-daemon --config-file="$work/bus.conf" --nofork
  until_true "the bus has started" on "$1" test -S /run/dbus/system_bus_socket
  resolved_start "$@"
}

# Starts resolved without the state of an earlier run, and configures eth0 as a network manager would.
resolved_start() { # HOST NAME-SERVER
  local setting
  on "$1" rm -rf /run/systemd/resolve/netif
  start "$1" resolved systemd-resolved
  # shellcheck disable=SC2034 # test.sh uses it
  resolved_pid=$started
  until_true "resolved has started" on "$1" resolvectl dns eth0 "$2"
  for setting in dnssec dnsovertls llmnr; do on "$1" resolvectl $setting eth0 no; done
}

cvland_start() { # HOST [VARIABLE=VALUE…]
  start "$1" "$1" env "${@:2}" "$bin/cvland" --socket "$work/$1/cvland.sock" --state-dir "$work/$1/cvland"
  cvland_pid[$1]=$started
}
cvland_kill() { # HOST SIGNAL
  kill "-$2" "${cvland_pid[$1]}"
  until_true "cvland has exited on $1" test ! -e "/proc/${cvland_pid[$1]}"
}
cli() { on "$1" "$bin/cvlancli" --ctrl-socket "$work/$1/ctrl.sock" --state-dir "$work/$1/ctrl" "${@:2}"; } # HOST ARGUMENT…

join() { # HOST TOKEN
  cvland_start "$1"
  # Without the block in /etc/hosts, only DNS can resolve a name.
  start "$1" "$1-ctrl" env CVLAN_NAMES=none CVLAN_TOKEN="$2" "$bin/cvlan-ctrl" --hostname "$1" \
    --state-dir "$work/$1/ctrl" --cvland-socket "$work/$1/cvland.sock"
}
