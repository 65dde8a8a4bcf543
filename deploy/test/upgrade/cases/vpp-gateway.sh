# shellcheck shell=bash
# A gateway is upgraded while its VPP keeps running, with the settings of 0.4's manual. It allows and denies the same traffic.
# From: 0.4.0
[ -n "$VPP_BIN" ] || cannot_run "set VPP_BIN to the program \`vpp\` of 24.10"
hash ethtool dig wireguard-go || cannot_run "it needs ethtool, dig and wireguard-go"
RANGE=10.64.0.0/24
ALLOWED_PORT=80
DENIED_PORT=81

prepare_vpp_host() {
  add_host edge
  # A veth would pass GSO packets on whole, and without checksums.
  ip link add to-vpp gso_max_segs 1 up master lan type veth peer name eth1 netns edge
  ethtool -K to-vpp tx off
  # While VPP is down, Linux would answer on this interface for the address of eth0.
  on edge ip link set eth1 address 02:00:00:00:02:03 arp off up
  mount -t tmpfs none /dev/shm
  groupadd -f vpp
  mkdir -p /etc/vpp /run/vpp
  cp "$KIT"/vpp-0.4/* /etc/vpp
}
start_vpp() {
  start vpp ip netns exec edge "$VPP_BIN" -c /etc/vpp/startup.conf
  eventually reaches neighbour 192.0.2.3
}
export CVLAN_VROUTER_SOCKET=/run/vrouter.sock
start_vrouter() { # [FLAG…]
  start vrouter ip netns exec edge vrouterd --vpp /run/vpp/api.sock --endpoint 192.0.2.3:51820 \
    --state-dir "$HOME/vrouter" --socket "$CVLAN_VROUTER_SOCKET" "$@"
}
vpp_has_peer() { # NODE
  prints "key:$(cvlanctl node get "$1" -o json | jq -r .wgPublicKey) " "${VPP_BIN%/*}/vppctl" -s /run/vpp/cli.sock show wireguard peer
}

fetches() { on "$1" curl -fsS -m 3 -o /dev/null "http://$server:$2/"; } # DEVICE PORT
# The gateway drops packets silently, so only curl's status for a timeout is a denial.
is_denied() { fetches "$@" && return 1; [ $? = 28 ]; } # DEVICE PORT
# Every device sends in each attempt, so that all replace a lost session at the same time.
are_connected() { # DEVICE…
  local device
  local status=0
  for device; do device_resolves "$device" "$device" || status=1; done
  return $status
}
enforces_rule() {
  eventually fetches phone $ALLOWED_PORT
  is_denied phone $DENIED_PORT
  is_denied guest $ALLOWED_PORT
}

create_network --ipv4 $RANGE
prepare_vpp_host
start_vpp
start_vrouter --join-token "$(cvlanctl vrouter add edge -o name)"
eventually cvlanctl gateway set --cvlan office edge
for device in server phone laptop guest; do start_device $device $RANGE; done
server=$(address_of server)
mkdir site
for port in $ALLOWED_PORT $DENIED_PORT; do start "http-$port" ip netns exec server python3 -m http.server -d site "$port"; done
eventually are_connected server phone laptop guest
eventually fetches guest $ALLOWED_PORT
eventually fetches phone $DENIED_PORT

cvlanctl policy allow node:phone,node:laptop node:server tcp/$ALLOWED_PORT
cvlanctl policy delete within-cvlan --yes
eventually is_denied guest $ALLOWED_PORT
eventually vrouterctl diff
enforces_rule

# A new peer in VPP shows that the running vrouterd follows the upgraded controller.
upgrade
add_device tablet
eventually vpp_has_peer tablet
enforces_rule

stop vrouter
enforces_rule
start_vrouter
add_device printer
eventually vpp_has_peer printer
eventually vrouterctl diff
eventually are_connected server phone laptop guest
enforces_rule

eventually fetches laptop $ALLOWED_PORT
cvlanctl node disable laptop
eventually fails vpp_has_peer laptop
is_denied laptop $ALLOWED_PORT
enforces_rule

start_vpp
eventually are_connected server phone guest
eventually vrouterctl diff
enforces_rule
fails vpp_has_peer laptop
is_denied laptop $ALLOWED_PORT
