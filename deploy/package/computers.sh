# shellcheck shell=bash disable=SC2154,SC2016
# Computers for tests of the packages: each has a Debian of its own, systemd as process 1, and an address on one LAN.
# The caller is root, and sets two folders: `debian` keeps Debian's files between runs, and `work` has all else.
# Each computer sees $work/shared as /shared. The LAN leads nowhere else.

# Names of network namespaces and control groups begin with this.
lan=cvlan-$(basename "$work" | tr -cd '[:alnum:]')

# The hierarchies of control groups in which systemd keeps its services.
cgroup_roots() { findmnt -rn -t cgroup2 -o TARGET; findmnt -rn -t cgroup -O name=systemd -o TARGET || true; }

computer_add() { # NAME ADDRESS/LENGTH
  local folder=$work/computers/$1
  if [ ! -e "/run/netns/$lan" ]; then
    ip netns add "$lan" && ip -n "$lan" link add lan up type bridge || return
  fi
  mkdir -p "$folder"/{changes,overlay,root} "$work/shared"
  mount -t overlay overlay -o "lowerdir=$debian,upperdir=$folder/changes,workdir=$folder/overlay" "$folder/root" || return
  echo "$1" >"$folder/root/etc/hostname"
  echo "127.0.0.1 localhost" >"$folder/root/etc/hosts"
  : >"$folder/root/etc/resolv.conf"
  tr -d - </proc/sys/kernel/random/uuid >"$folder/root/etc/machine-id"
  ip netns add "$lan-$1"
  ip -n "$lan-$1" link add eth0 up type veth peer name "to-$1" netns "$lan"
  ip -n "$lan-$1" address add "$2" dev eth0
  ip -n "$lan" link set "to-$1" master lan up
  computer_start "$1"
}

computer_start() { # NAME
  local folder=$work/computers/$1 root end=$((SECONDS + PATIENCE))
  (
    for root in $(cgroup_roots); do mkdir -p "$root/$lan-$1" && echo $BASHPID >"$root/$lan-$1/cgroup.procs"; done
    SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network SYSTEMD_NSPAWN_LOCK=0 \
      exec systemd-nspawn --quiet --boot --directory "$folder/root" --machine "$lan-$1" --register=no --keep-unit \
      --network-namespace-path "/run/netns/$lan-$1" --capability CAP_NET_ADMIN --bind /dev/net/tun \
      --bind "$work/shared:/shared" --console pipe --resolv-conf off --timezone off --link-journal no
  ) </dev/null >"$folder/console" 2>&1 &
  echo $! >"$folder/supervisor"
  disown
  until on "$1" 'test -e /run/dbus/system_bus_socket' 2>/dev/null; do
    [ -e "/proc/$(<"$folder/supervisor")" ] || { echo "$1 does not start: $(tail -1 "$folder/console")" >&2; return 1; }
    [ $SECONDS -lt $end ] || { echo "$1 has not booted within $PATIENCE s: $(tail -1 "$folder/console")" >&2; exit 1; }
    sleep 0.2
  done
}

computer_init() { pgrep -x -P "$(<"$work/computers/$1/supervisor")" systemd; } # NAME

# Runs a line of the shell as root. The line is not visible in the list of processes.
on() { # NAME LINE
  local init
  init=$(computer_init "$1") || return
  LINE=$2 nsenter --target "$init" --all bash -c 'line=$LINE; exec env -i HOME=/root LANG=C.UTF-8 \
    PATH=/usr/local/bin:/usr/sbin:/usr/bin bash <(echo "cd; $line")'
}

# Ends all processes at once, as a power cut does.
computer_crash() { # NAME
  local init root supervisor
  supervisor=$(<"$work/computers/$1/supervisor")
  if init=$(computer_init "$1"); then kill -KILL "$init"; fi
  timeout "$PATIENCE" tail --pid "$supervisor" --sleep-interval 0.1 -f /dev/null
  for root in $(cgroup_roots); do find "$root/$lan-$1" -depth -type d -exec rmdir {} + 2>/dev/null || true; done
}

computer_remove() { # NAME
  local folder=$work/computers/$1
  [ ! -e "$folder/supervisor" ] || computer_crash "$1"
  umount "$folder/root" 2>/dev/null || true
  # The kernel removes the interfaces of a deleted namespace later, and a new computer may need the name before that.
  ip -n "$lan" link delete "to-$1" 2>/dev/null || true
  ip netns delete "$lan-$1" 2>/dev/null || true
  rm -rf --one-file-system "$folder"
}

computers_remove() {
  local folder
  for folder in "$work"/computers/*/; do computer_remove "$(basename "$folder")"; done
  ip netns delete "$lan" 2>/dev/null || true
  rm -rf --one-file-system "$work/computers"
}
