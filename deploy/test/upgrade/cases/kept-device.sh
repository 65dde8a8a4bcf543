# shellcheck shell=bash
# A restart keeps cvlan0 and an overlay on it. The release cannot use that device, and still gets a tunnel after each kind of exit.
# From: 0.6.0
export CVLAN_WORKERS=4
end_cvland() { # SIGNAL
  kill "-$1" "${pids[web-cvland]}"
  wait "${pids[web-cvland]}" || true
  pids[web-cvland]=
}
restart_with() { # RELEASE|new SIGNAL
  use "$1"
  end_cvland "$2"
  start_machine web
  eventually reaches web "$db"
}
create_network
start_machine web
start_machine db
db=$(address_of db)

for signal in USR1 KILL; do
  # With this variable, cvland also keeps the device after a crash.
  NOTIFY_SOCKET=/run/notify restart_with new USR1
  on web ip link add overlay type vxlan id 1 dev cvlan0 dstport 8472
  NOTIFY_SOCKET=/run/notify restart_with new USR1
  prints tx-3 on web ls /sys/class/net/cvlan0/queues
  on web ip link show overlay

  restart_with "$FROM" $signal
  prints tx-3 on web ls /sys/class/net/cvlan0/queues
  fails on web ip link show overlay
done
stop web-cvland
fails prints 51820 on web sh -c 'nft list tables; ip rule'
