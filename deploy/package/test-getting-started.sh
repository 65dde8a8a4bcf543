#!/usr/bin/env bash
# Runs the commands of docs/getting-started.md as printed, and compares their output: test-getting-started.sh PACKAGES
# Each prompt is an unprivileged user in a container with systemd. wireguard-go stands in for the phone.
# shellcheck disable=SC2016 # the containers' shells expand the quoted commands
set -euo pipefail
packages=$(realpath "$1")
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh
debian=$TOOLS/debian
work=$(mktemp -d)
# shellcheck source=deploy/package/containers.sh
. deploy/package/containers.sh
server=10.99.0.1
phone_pid=
# The guide asks the reader to replace the number of its change.
printed_seq=0
actual_seq=0

clean_up() {
  trap "" INT TERM
  [ -z "$phone_pid" ] || kill "$phone_pid" || true
  ip netns delete "$lan-phone" 2>/dev/null || true
  containers_remove
  rm -rf --one-file-system "$work"
}
trap clean_up EXIT

skipped() { skip "Getting started was not tested: $1"; exit 0; }
fail() { printf 'FAILED: %s\nThe last output:\n%s\n' "$1" "$(cat "$work/output")" >&2; exit 1; }
await() { # COMMAND…
  local end=$((SECONDS + WAIT_TIMEOUT))
  until "$@"; do [ $SECONDS -lt $end ] || fail "$*"; sleep 0.3; done
}

prepare_host() { # NAME
  on "$1" "useradd -m ann && echo '$server ctl.example.net' >>/etc/hosts"
  # The root file system has no sudo.
  on "$1" 'install -m 4755 /usr/bin/setpriv /usr/local/bin/become && cat >/usr/local/bin/sudo && chmod 755 /usr/local/bin/sudo' <<'END'
#!/bin/sh
exec become --reuid 0 --regid 0 --clear-groups --reset-env env SUDO_USER=ann "$@"
END
}

type_command() { # HOST COMMAND
  on "$1" "cd /shared && runuser -u ann -- bash -c $(printf %q "$2")" </dev/null >"$work/output" 2>&1
}

# Masks what differs between runs: the random IPv6 prefix, and with it the width of columns. The revert's number
# depends on the checkpoints and presence events before it.
normalize() {
  sed -E -e 's/fd[0-9a-f:]+::/PREFIX::/g; s/ +/ /g; s/ $//; s/time [0-9]+ms/time/' \
    -e 's/as change ([0-9]+); `cvlanctl revert \1`/as change N; `cvlanctl revert N`/'
}
renumber() {
  [ "$printed_seq" != 0 ] || { cat; return; }
  OLD=$printed_seq NEW=$actual_seq perl -pe 's/\b$ENV{OLD}\b/$ENV{NEW}/g'
}

# A line with only … stands for any lines. A command without printed output has only to succeed.
has_output() { # EXPECTED
  local pattern='' line
  [ -n "$1" ] || return 0
  while IFS= read -r line; do
    if [ "$line" = … ]; then pattern+='(.*\n)*'; else pattern+="\\Q$line\\E\\n"; fi
  done < <(printf %s "$1" | renumber | normalize)
  normalize <"$work/output" | grep -Pz "\\A$pattern\\z" >/dev/null
}
prints() { type_command "$1" "$2" && has_output "$3"; } # HOST COMMAND EXPECTED

on_phone() { ip netns exec "$lan-phone" "$@"; }
connect_phone() { # FILE
  local device=wg$$
  ip netns add "$lan-phone"
  ip -n "$lan-phone" link add eth0 up type veth peer name to-phone netns "$lan"
  ip -n "$lan" link set to-phone master lan up
  on_phone ip address add 10.99.0.9/24 dev eth0

  ip netns exec "$lan-phone" wireguard-go -f $device >"$work/phone.log" 2>&1 &
  phone_pid=$!
  await test -S /run/wireguard/$device.sock
  grep -E '^(\[|(PrivateKey|PublicKey|AllowedIPs|Endpoint|PersistentKeepalive) =)' "$1" | sed "s/ctl.example.net/$server/" >"$work/phone.conf"
  on_phone wg setconf $device "$work/phone.conf"
  on_phone ip address add "$(grep -oP '^Address = \K[0-9.]+' "$1")/24" dev $device
  on_phone ip link set $device up
  phone_dns=$(grep -oP '^DNS = \K[0-9.]+' "$1")
}
phone_resolves() { on_phone dig +short +time=1 +tries=1 "@$phone_dns" "$1.office.internal" | grep -xE '[0-9.]+' >"$work/$1.address"; } # NODE
phone_reaches() { on_phone ping -n -c 1 -W 1 "$(<"$work/$1.address")" >/dev/null; } # NODE
phone_reaches_only_web() { ! phone_reaches db && phone_reaches web; }

# Does what the guide's prose asks for after a command, and checks what it promises.
follow_prose() { # COMMAND
  local install_command node
  case $1 in
    *' setup '*)
      install_command=$(grep curl "$work/output") || fail "setup printed no install command"
      for node in web db; do type_command $node "$install_command" || fail "the install command on $node"; done ;;
    *' node create phone')
      connect_phone "$work/output"
      for node in web db; do await phone_resolves $node; await phone_reaches $node; done ;;
    *' policy deny '*) await phone_reaches_only_web ;;
    *' revert '*) await phone_reaches db; is_complete=yes ;;
  esac
}

run_step() { # HOST COMMAND EXPECTED
  local command
  command=$(renumber <<<"$2")
  echo "$1\$ $command"
  case $command in
    # A reader takes longer to type these than a machine takes to connect.
    *' node list' | 'ping '*) await prints "$1" "$command" "$3"; return ;;
  esac

  type_command "$1" "$command" || fail "$command"
  if [[ $command = *' history '* ]]; then
    printed_seq=$(grep -om 1 '^[0-9]\+' <<<"$3")
    actual_seq=$(grep -om 1 '^[0-9]\+' "$work/output") || fail "the history lacks the change"
  fi
  has_output "$3" || fail "the guide prints:"$'\n'"$3"
  follow_prose "$command"
}

[ "$(id -u)" = 0 ] || skipped "only root can start containers"
deploy/tools.sh ip systemd-nspawn wg wireguard-go dig ping
deploy/test/install.sh debian
container_add ctl $server/24 || skipped "systemd does not start in a container here"
container_add web 10.99.0.2/24
container_add db 10.99.0.3/24
for host in ctl web db; do prepare_host $host; done
cp "$packages"/cvlan-{controller,gateway}_*.deb "$work/shared"

hosts=()
commands=()
outputs=()
while IFS= read -r line; do
  if [[ $line =~ ^([a-z]+)\$\ (.*) ]]; then
    hosts+=("${BASH_REMATCH[1]}")
    commands+=("${BASH_REMATCH[2]}")
    outputs+=("")
  else
    outputs[-1]+=$line$'\n'
  fi
done < <(awk '/^```/ { inside = !inside; next } inside' docs/getting-started.md)

for step in "${!commands[@]}"; do run_step "${hosts[step]}" "${commands[step]}" "${outputs[step]}"; done
[ -n "${is_complete-}" ] || fail "the guide does not reach its revert"
echo "Getting started: ${#commands[@]} commands ran as printed in $SECONDS s"
