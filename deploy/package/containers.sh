# shellcheck shell=bash
# Containers for the package tests. Each has its own Debian, systemd as process 1, and an address on an isolated LAN.
# The caller is root, and sets two directories: `debian` caches the root file system, and `work` holds everything else.
# Each container mounts $work/shared at /shared.

: "${debian:?}" "${work:?}"

# The prefix of network namespaces and cgroups.
lan=cvlan-$(basename "$work" | tr -cd '[:alnum:]')

# The cgroup hierarchies in which systemd tracks its services.
cgroup_roots() { findmnt -rn -t cgroup2 -o TARGET; findmnt -rn -t cgroup -O name=systemd -o TARGET || true; }

# Creates the network namespace $lan-NAME. It has no route beyond the LAN.
lan_join() { # NAME ADDRESS/LENGTH
  if [ ! -e "/run/netns/$lan" ]; then
    ip netns add "$lan" && ip -n "$lan" link add lan up type bridge || return
  fi
  ip netns add "$lan-$1"
  ip -n "$lan-$1" link add eth0 up type veth peer name "to-$1" netns "$lan"
  ip -n "$lan-$1" address add "$2" dev eth0
  ip -n "$lan" link set "to-$1" master lan up
}

container_add() { # NAME ADDRESS/LENGTH
  local directory=$work/containers/$1
  mkdir -p "$directory"/{changes,overlay,root} "$work/shared"
  mount -t overlay overlay -o "lowerdir=$debian,upperdir=$directory/changes,workdir=$directory/overlay" "$directory/root" || return
  echo "$1" >"$directory/root/etc/hostname"
  echo "127.0.0.1 localhost" >"$directory/root/etc/hosts"
  : >"$directory/root/etc/resolv.conf"
  tr -d - </proc/sys/kernel/random/uuid >"$directory/root/etc/machine-id"
  lan_join "$1" "$2" && container_start "$1"
}

container_start() { # NAME
  local directory=$work/containers/$1 root end=$((SECONDS + WAIT_TIMEOUT)) tun=/dev/net/tun
  # The agent's user needs udev's mode, which a machine without udev lacks.
  if [ "$(stat -c %a $tun)" != 666 ]; then
    tun=$directory/tun
    [ -e "$tun" ] || mknod -m 666 "$tun" c 10 200
  fi
  (
    for root in $(cgroup_roots); do mkdir -p "$root/$lan-$1" && echo $BASHPID >"$root/$lan-$1/cgroup.procs"; done
    SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network SYSTEMD_NSPAWN_LOCK=0 \
      exec systemd-nspawn --quiet --boot --directory "$directory/root" --machine "$lan-$1" --register=no --keep-unit \
      --network-namespace-path "/run/netns/$lan-$1" --capability CAP_NET_ADMIN --bind "$tun:/dev/net/tun" \
      --bind "$work/shared:/shared" --console pipe --resolv-conf off --timezone off --link-journal no
  ) </dev/null >"$directory/console" 2>&1 &
  echo $! >"$directory/supervisor"
  disown
  until on "$1" 'test -e /run/dbus/system_bus_socket' 2>/dev/null; do
    [ -e "/proc/$(<"$directory/supervisor")" ] || { echo "$1 does not start: $(tail -1 "$directory/console")" >&2; return 1; }
    [ $SECONDS -lt $end ] || { echo "$1 has not booted within $WAIT_TIMEOUT s: $(tail -1 "$directory/console")" >&2; exit 1; }
    sleep 0.2
  done
}

container_init() { pgrep -x -P "$(<"$work/containers/$1/supervisor")" systemd; } # NAME

# Runs a shell command as root. The command is not visible in the process list.
# shellcheck disable=SC2016 # the container's shell expands it
on() { # NAME COMMAND
  local init
  init=$(container_init "$1") || return
  LINE=$2 nsenter --target "$init" --all bash -c 'line=$LINE; exec env -i HOME=/root LANG=C.UTF-8 \
    PATH=/usr/local/bin:/usr/sbin:/usr/bin bash <(echo "cd; $line")'
}

# Kills all processes at once, like a power failure.
container_crash() { # NAME
  local init root supervisor
  supervisor=$(<"$work/containers/$1/supervisor")
  if init=$(container_init "$1"); then kill -KILL "$init"; fi
  timeout "$WAIT_TIMEOUT" tail --pid "$supervisor" --sleep-interval 0.1 -f /dev/null
  for root in $(cgroup_roots); do find "$root/$lan-$1" -depth -type d -exec rmdir {} + 2>/dev/null || true; done
}

container_remove() { # NAME
  local directory=$work/containers/$1
  [ ! -e "$directory/supervisor" ] || container_crash "$1"
  umount "$directory/root" 2>/dev/null || true
  # The kernel removes the interfaces of a deleted namespace later, and a new container may need the name before that.
  ip -n "$lan" link delete "to-$1" 2>/dev/null || true
  ip netns delete "$lan-$1" 2>/dev/null || true
  rm -rf --one-file-system "$directory"
}

containers_remove() {
  local directory namespace
  for directory in "$work"/containers/*/; do container_remove "$(basename "$directory")"; done
  for namespace in "/run/netns/$lan"{-*,}; do ip netns delete "${namespace##*/}" 2>/dev/null || true; done
  rm -rf --one-file-system "$work/containers"
}
