#!/bin/sh
# Installs CVLAN on this machine and joins a network. `cvlanctl token create --install` prints the install command that runs
# it. The arguments are the controller's URL, this script's text, and optionally --forward-trusted-only. The token is on
# standard input.
set -eu
url=$1
option=${3-}
fail() { echo "cvlan: $*" >&2; exit 1; }
case $#$option in [123] | 3--forward-trusted-only) ;; *) fail "the install command has only one option, --forward-trusted-only" ;; esac
# Seconds to wait for another package manager, such as unattended-upgrades at the first boot.
lock_wait=900
read -r token || fail "there is no token on standard input; copy the whole install command"
if [ "$(id -u)" != 0 ]; then
  { [ -n "${2-}" ] && command -v sudo >/dev/null; } || fail "run the install command as root"
  # sudo clears the environment and logs its arguments, so the token and the proxy go through the pipe.
  printf '%s\n' "$token" "${https_proxy:-${HTTPS_PROXY-}}" "${no_proxy:-${NO_PROXY-}}" | sudo sh -c "$2" cvlan "$url" '' "$option"
  exit
fi
if read -r proxy && read -r exceptions && [ -n "$proxy" ]; then export https_proxy="$proxy" no_proxy="$exceptions"; fi
# A plain `su` keeps the user's PATH, in which dpkg misses its tools.
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"

# Runs dpkg or rpm, and repeats that while another process holds the package database's lock.
install_package() {
  waited=0
  until output=$(LC_ALL=C DEBIAN_FRONTEND=noninteractive "$@" 2>&1 >/dev/null); do
    case $output in
      *'locked by another process'* | *'transaction lock'*'temporarily unavailable'*) ;;
      *'is not configured yet'*) fail "an earlier installation was interrupted; run dpkg --configure -a, then the install command again" ;;
      # dpkg has unpacked the package anyway, and apt would refuse all other work until it is removed.
      *'dependency problems'*)
        echo "$output" >&2
        dpkg -r cvlan >/dev/null || true
        fail "this system lacks libraries that the package needs; install the static archive instead: see docs/install.md" ;;
      *) echo "$output" >&2; fail "$1 could not install the package" ;;
    esac
    [ $waited -lt $lock_wait ] || fail "another package manager has run for $lock_wait seconds; run the install command again when it has finished"
    [ $waited -gt 0 ] || echo "cvlan: waiting for another package manager, for up to $lock_wait seconds" >&2
    sleep 2
    waited=$((waited + 2))
  done
  [ -z "$output" ] || echo "$output" >&2
}

# A developer's machine may have dpkg only as a tool.
if dpkg -s dpkg >/dev/null 2>&1; then kind=deb; elif command -v rpm >/dev/null; then kind=rpm; else kind=tar.gz; fi
name=cvlan.$(uname -m).$kind
sum=$(printf %s "@SUMS@" | sed -n "s/  $name\$//p")
[ -n "$sum" ] || fail "the controller has no package for this machine ($name); see README.md for other installation methods"

# A machine that has left its CVLAN has no node.
node() { cvlan-ctrl status -o json 2>/dev/null | sed -n 's/^  "node_id": "\(.*\)",$/\1/p'; }
before=$(node)
# The node of a machine that has left remains on the controller, and still holds the machine's WireGuard key.
# The installed version may be a released one, which reports this only as text.
if [ -z "$before" ] && cvlan-ctrl status 2>/dev/null | grep -qE 'has left its CVLAN|wg_key_in_use'; then rm -f /var/lib/cvland/wg.key; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# This machine does not trust the controller's certificate yet. The hash in this script authenticates the download.
curl -fsSk "$url/install/$name" -o "$work/$name"
echo "$sum  $work/$name" | sha256sum -c >/dev/null 2>&1 || fail "$name has the wrong checksum; try again"

mkdir -p /etc/cvlan
# The package starts the agent, which enrols as soon as it finds a token. An existing file would also keep its permissions.
rm -f /etc/cvlan/token
save_token() { (umask 077 && printf '%s\n' "$token" >/etc/cvlan/token); }
require_systemd() { # RESULT
  [ ! -d /run/systemd/system ] || return 0
  save_token
  fail "$1; systemd is not running: start cvland${option:+ $option}, then cvlan-ctrl --token-file /etc/cvlan/token"
}
# The services do not inherit this shell's environment, and need the proxy that curl has used.
proxy=${https_proxy:-${HTTPS_PROXY-}} settings=/etc/cvlan/machine.env
case $proxy in '' | *://*) ;; *) proxy=http://$proxy ;; esac
if [ -n "$proxy" ] && ! grep -sqi '^[a-z]*_proxy=' $settings; then
  (umask 077 && printf '\nHTTPS_PROXY=%s\nNO_PROXY=%s\n' "$proxy" "${no_proxy:-${NO_PROXY-}}" >>$settings)
  chmod go= $settings
  echo "cvlan: saved this shell's proxy in $settings" >&2
fi
# An image in which systemd does not run yet enrols at its first boot.
limit=CVLAN_FORWARD_TRUSTED_ONLY=true
[ -z "$option" ] || grep -sqx $limit $settings || printf '\n%s\n' $limit >>$settings
case $kind in
  deb) install_package dpkg --force-confold -i "$work/$name" ;;
  # RPM 6 requires an OpenPGP signature by default. The hash above has authenticated the package.
  rpm) install_package rpm -U --nosignature --replacepkgs "$work/$name" ;;
  tar.gz)
    tar -C /usr/local --strip-components=1 -xzf "$work/$name"
    require_systemd "the programs are in /usr/local/bin"
    systemctl daemon-reload && systemctl enable -q cvland cvlan-ctrl ;;
esac
# `cvlancli update` needs this package for a rollback.
[ $kind = tar.gz ] || install -D -m 600 "$work/$name" /var/lib/cvlan-update/installed
require_systemd "the package is installed"
# The package has started nothing if policy-rc.d forbids that.
[ $kind = tar.gz ] || systemctl start cvlan-upgrade.path || true
# An earlier `cvlancli set` would override the variable.
if [ -n "$option" ]; then
  # Without a token, cvlan-ctrl may not start, and then records no socket.
  systemctl restart cvland cvlan-ctrl 2>/dev/null || true
  cvlancli set --ctrl-socket /run/cvlan/ctrl.sock "$option" || fail "cvland has not confirmed $option"
fi
save_token
# The service becomes ready once the machine is registered. If registration fails, the status shows the reason.
systemctl restart cvland cvlan-ctrl 2>/dev/null || { cvlancli status >&2; fail "this machine did not join"; }
for _ in 1 2 3 4 5 6 7 8 9 10; do
  if cvlan-ctrl status --check >/dev/null 2>&1; then break; fi
  sleep 1
done
# It exits with 1 while the machine is waiting for approval.
cvlancli status || true
if [ -n "$before" ] && [ "$(node)" = "$before" ]; then
  echo "cvlan: this machine keeps its node, because a token does not move it to another CVLAN. To move it, run cvlancli leave --yes, then a new install command" >&2
fi
cvlan-ctrl status -o json | grep -q '"connected": true' || fail "this machine is not connected"
# An already registered machine would keep the new token for a few more seconds.
rm -f /etc/cvlan/token
cvlan-ctrl status -o json | grep -q '"data_plane": "[^"]' || fail "this machine has joined, but its tunnel is down; settings are in /etc/cvlan/machine.env"
