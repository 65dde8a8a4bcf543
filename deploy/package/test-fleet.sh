#!/usr/bin/env bash
# Tests installation, updates and rollbacks in containers with systemd: deploy/package/test-fleet.sh PACKAGES [SUITE]
# PACKAGES is the directory in which test.sh has built the .deb files of version 1.0.
# Every suite begins with `setup`, the install command, a ping and a stand-alone relay. SUITE selects what follows:
#   install    nothing
#   lifecycle  (default) one rollback, one update, a lock, DNS, a gateway, a relay's own host, a restore and the controller's user.
#   user       an upgrade from an agent that runs as root, and its rollbacks. `lifecycle` includes it.
#   fleet      updates under faults, updates from and to the released updater, a rollout and a cluster.
# RELEASED_MACHINE=FILE names a real released machine package, instead of today's programs with the released updater.
# shellcheck disable=SC2016 # the containers' shells expand the quoted commands
set -euo pipefail
cd "$(dirname "$0")/../.."
packages=$(realpath "$1") repository=$PWD
suite=${2:-lifecycle}
[[ $suite =~ ^(install|lifecycle|user|fleet)$ ]] || { echo "There is no suite $suite. Choose from: install lifecycle user fleet" >&2; exit 2; }
. deploy/test/lib.sh
debian=$TOOLS/debian
work=$(mktemp -d)
# From a documentation range (RFC 5737).
internet=203.0.113.9
# shellcheck source=deploy/package/containers.sh
. deploy/package/containers.sh
dns_server=
trap 'trap "" INT TERM; [ -z "$dns_server" ] || kill "$dns_server" || true; containers_remove; rm -rf --one-file-system "$work"' EXIT

skipped() { skip "the packages were not tested under systemd: $1"; exit 0; }
failed() { # MACHINE WHAT
  {
    echo "FAILED on $1: $2"
    cat "$work/$1.out" 2>/dev/null || true
    on "$1" 'timeout 5 cvlancli status; journalctl -n 30 -o short-precise -u "cvlan*"' || true
  } >&2
  exit 1
}
until_on() { # MACHINE COMMAND: waits until the command succeeds
  local end=$((SECONDS + WAIT_TIMEOUT))
  until on "$1" "$2" >/dev/null 2>&1; do [ $SECONDS -lt $end ] || failed "$1" "$2"; sleep 0.3; done
}
must() { on "$1" "$2" >"$work/$1.out" 2>&1 || failed "$1" "$2"; } # MACHINE COMMAND
printed() { grep -q "$2" "$work/$1.out" || failed "$1" "the output lacks: $2"; } # MACHINE TEXT

[ "$(id -u)" = 0 ] || skipped "only root can start containers"
deploy/tools.sh ip systemd-nspawn
deploy/test/install.sh debian
container_add ctl 10.99.0.1/24 || skipped "systemd does not start in a container here"
cp "$packages"/cvlan{,-controller,-gateway}_1.0_*.deb "$work/shared"

# Builds /shared/NAME.deb from the package `base`, as `version`. The command changes its files.
build_package() { # NAME COMMAND…
  local name=$1 tree=$work/tree; shift
  dpkg-deb -R "${base:-$(echo "$work"/shared/cvlan_1.0_*.deb)}" "$tree"
  sed -i "s/^Version: .*/Version: ${version:-2.0}/" "$tree/DEBIAN/control"
  (cd "$tree" && "$@")
  dpkg-deb --root-owner-group -Znone -b "$tree" "$work/shared/$name.deb" >/dev/null
  rm -r "$tree"
}
replace_program() { rm "usr/bin/$1" && printf '#!/bin/sh\n%s\n' "$2" >"usr/bin/$1" && chmod 755 "usr/bin/$1"; }
# Both programs run and cvlan-ctrl connects, but no packet passes.
drop_packets() {
  mkdir usr/lib/systemd/system/cvland.service.d
  printf '[Service]\nPrivateNetwork=yes\n' >usr/lib/systemd/system/cvland.service.d/broken.conf
}
# Nothing in the package can finish an update.
break_updater() {
  break_programs
  printf '#!/bin/sh\nexit 1\n' >usr/lib/cvlan/update
  rm usr/lib/systemd/system/{,multi-user.target.wants/}cvlan-update.service
}
break_programs() { replace_program cvlan-ctrl 'exit 1' && replace_program cvlancli 'exit 1'; }
# Today's programs with the shell updater of version 0.2.
downgrade_updater() {
  install -m 755 "$repository/deploy/package/released/update.sh" usr/lib/cvlan/update
  sed -i '/^saved=/,/^fi$/d' DEBIAN/preinst
}
# The units of version 0.2.
run_as_root() {
  rm usr/lib/systemd/system/cvlan-{user.service,helper.socket,helper@.service}
  sed -i '/^User=/d; /cvlan-helper/d; /service block/d; s/^ProtectSystem=.*/ProtectSystem=yes/' usr/lib/systemd/system/cvlan{d,-ctrl}.service
}
raise_version() {
  OLD=$old NEW=$new perl -0777 -pi -e 's/\Q$ENV{OLD}/$ENV{NEW}/g' usr/bin/cvland
  ln -f usr/bin/{cvland,cvlan-ctrl} && ln -f usr/bin/{cvland,cvlancli}
}
# Simulates an upgrade of the controller to this version.
offer() { must ctl "cd /usr/share/cvlan/install; cp /shared/$1.deb cvlan.$(uname -m).deb; echo $new >version; systemctl restart cvlan-api"; }
# A rollout skips a machine that the log shows as offline. The log has a reconnection later than the machine itself.
await_fleet() {
  local machine
  for machine in fleet1 fleet2 fleet3; do
    until_on $machine 'cvlan-ctrl status --check'
    until_on ctl "cvlanctl node get $machine -o json | grep -q '\"online\": true'"
  done
}

# Two commands on the controller, and one on each machine.
begun=$SECONDS
must ctl 'dpkg -i /shared/cvlan-controller_1.0_*.deb'
# As with sudo. Both users get a context, and every user may read the CA certificate.
must ctl 'useradd -m ann && SUDO_USER=ann cvlan-api setup 10.99.0.1'
install_command=$(grep curl "$work/ctl.out") || failed ctl "setup printed no install command"
must ctl 'cvlanctl cvlan get office && runuser -l ann -c "cvlanctl cvlan get office &&
  curl -fsS --cacert /run/cvlan-api/ca.pem https://10.99.0.1:8443/install/version"'
until_on ctl 'ls /var/lib/cvlan-backups/*.cvbackup && cvlanctl status >status && ! grep "recent backup" status'
must ctl '! runuser -u ann ls /var/lib/cvlan-backups'
at=1
join() { container_add "$1" "10.99.0.$((++at))/24"; must "$1" "$install_command"; }
join anchor
# An unprivileged user runs the command with sudo, while another package manager holds the lock.
container_add good "10.99.0.$((++at))/24"
must good 'useradd -m ann && install -m 4755 /usr/bin/setpriv /usr/local/bin/become &&
  printf "%s\n" "#!/bin/sh" "exec become --reuid 0 --regid 0 --clear-groups --reset-env \"\$@\"" >/usr/local/bin/sudo &&
  chmod 755 /usr/local/bin/sudo && systemd-run -q --unit busy sh -c "sleep 100000 | dpkg --set-selections"'
until_on good 'grep "POSIX.* $(pgrep -x dpkg || echo none) " /proc/locks'
echo "sudo $(on ctl 'cvlanctl token create --install --forward-trusted-only 2>/dev/null')" >"$work/shared/install-command"
on good 'runuser -u ann -- sh </shared/install-command' >"$work/good.out" 2>&1 &
until grep -sq 'waiting for another package manager' "$work/good.out"; do
  kill -0 $! 2>/dev/null || failed good "the install command did not wait for dpkg"
  sleep 0.3
done
on good 'systemctl stop busy'
wait $! || failed good "the install command with sudo"
until_on good 'ping -c 1 -W 1 anchor.office.internal'
echo "from installation to the first ping: $((SECONDS - begun)) s"
# The file has the setting twice: as its value, and as the variable that cvland had at its start.
must good '[ "$(grep -c "forward_trusted_only.: true" /var/lib/cvland/preferences.json)" = 2 ]'
must good '[ /etc/cvlan/machine.env -ot /var/lib/cvland/wg.key ] && cvlancli set --forward-trusted-only=false'
# The agent gets no token before it has confirmed the option.
must good 'printf "%s\n" "#!/bin/sh" "exit 1" >/srv/cvlancli && chmod 755 /srv/cvlancli'
must good '! PATH=/srv:$PATH sh </shared/install-command && [ ! -e /etc/cvlan/token ]'
printed good 'has not confirmed'
must good 'sh </shared/install-command && cvlancli set | grep "^forward-trusted-only.*true"'
must anchor 'cvlancli set | grep "^forward-trusted-only.*false"'
! on anchor "$install_command --forward-trusted" >"$work/anchor.out" 2>&1 || failed anchor "the install command ignored a misspelt option"
printed anchor 'only one option'
must ctl '! cvlanctl token create --install --forward-trusted-only -o name'
printed ctl 'not of the token'
# An interrupted upgrade has left a dependency unconfigured.
must good 'sed -i "/^Package: libgcc-s1/,/^Status:/s/ok installed/ok unpacked/" /var/lib/dpkg/status'
! on good "$install_command" >"$work/good.out" 2>&1 || failed good "the install command ignored an unconfigured dependency"
must good 'dpkg --configure -a && [ -x /usr/bin/cvland ]'

# Runs the commands that `cluster relay add` prints. The port is privileged, and the relay is not.
start_relay() { # MACHINE ADDRESS
  local commands
  commands=$(on ctl "cvlanctl cluster relay add $1 --endpoint $2:443 2>/dev/null") || failed ctl "cluster relay add"
  must "$1" "set -e; $commands"
  must "$1" '[ "$(stat -c %u "/proc/$(systemctl show -P MainPID cvlan-relay)/")" -gt 0 ]'
  until_on anchor "cvlan-ctrl status -o json | grep -A 3 '\"name\": \"$1\"' | grep '\"reached\"'"
}
start_relay ctl 10.99.0.1
must ctl 'cvlanctl cluster relay remove ctl --yes && systemctl disable --now cvlan-relay && rm /etc/cvlan/relay.env'
[ "$suite" != install ] || exit 0

must good 'runuser -u ann -- cvlancli peers anchor && ! runuser -u ann -- cvlancli leave --yes'

# Earlier versions have left the token file behind. The next start of the service removes it.
must good '[ ! -e /etc/cvlan/token ]'
must anchor "echo $(grep -o 'cvj_[^ ]*' <<<"$install_command") >/etc/cvlan/token && chmod 400 /etc/cvlan/token &&
  systemctl restart cvlan-ctrl && [ ! -e /etc/cvlan/token ]"

old=$(on good 'cvland --version' | cut -d' ' -f2)
new=9${old:1}
build_package good raise_version
build_package no-ctrl replace_program cvlan-ctrl 'exit 1'

is_connected="cvlan-ctrl status -o json | grep -q '\"connected\": true'"
await_phase() { until_on "$1" "grep -q '^$2' /var/lib/cvlan-update/trial"; }
start_update() { on "$1" "cvlancli update /shared/$2.deb" >"$work/$1.out" 2>&1 || true; }
power_cycle() { container_crash "$1"; container_start "$1"; }
# The old version runs as the same node, and its package is still the rollback target.
assert_rolled_back() { # MACHINE CASE
  until_on "$1" '[ ! -e /var/lib/cvlan-update/trial ]'
  until_on anchor "cvlancli ping $1 --count 1"
  echo "rolled back after $((SECONDS - begun)) s: $2"
  until_on "$1" 'flock -n /var/lib/cvlan-update/lock true'
  on "$1" "dpkg-query -W cvlan | grep -q '1[.]0\$' && [ \$(dpkg-deb -f /var/lib/cvlan-update/installed Version) = 1.0 ] &&
    $is_connected" || failed "$1" "$2: the old version does not run"
}

forbid_services='printf "#!/bin/sh\nexit 101\n" >/usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d'
case_good() {
  must good 'for unit in cvland cvlan-ctrl; do
    findmnt -N "$(systemctl show -p MainPID --value $unit)" -no VFS-OPTIONS -T /var/lib/cvlan-update | grep ^ro || exit 1
  done'
  ! on good 'cvlancli update /shared/cvlan-controller_1.0_*.deb' >"$work/good.out" 2>&1 || failed good "a foreign package was accepted"
  printed good "(invalid_package)"
  ! on good 'apt-mark hold cvlan && cvlancli update /shared/good.deb' >"$work/good.out" 2>&1 || failed good "a hold was ignored"
  printed good "(held)"
  must good 'apt-mark unhold cvlan'
  # An explicit update restarts the services in spite of policy-rc.d.
  must good "$forbid_services"
  # Another package's trigger takes longer than an installation may.
  must good 'mkdir -p slow/DEBIAN && echo interest-noawait /usr/bin >slow/DEBIAN/triggers &&
    printf "%s\n" "Package: slow" "Version: 1" "Architecture: all" >slow/DEBIAN/control &&
    printf "%s\n" "#!/bin/sh" "[ \$1 != triggered ] || exec sleep 100000" >slow/DEBIAN/postinst &&
    chmod -R 755 slow && dpkg-deb -b slow && dpkg -i slow.deb'
  must good 'cvlancli update /shared/good.deb && dpkg -P slow'
  printed good "updated: cvlan-ctrl $new"
  must good 'cmp "/proc/$(systemctl show -p MainPID --value cvland)/exe" /usr/bin/cvland'
  must good 'cmp /var/lib/cvlan-update/installed /shared/good.deb && cvlancli ping anchor --count 1'
  echo "a healthy update is kept"
}
case_phone() {
  ! on ctl 'cvlan-api setup 10.99.0.1 --gateway' >"$work/ctl.out" 2>&1 || failed ctl "setup ran without the gateway's package"
  printed ctl "cvlan-gateway"
  must ctl 'dpkg -i /shared/cvlan-gateway_1.0_*.deb && cvlan-api setup 10.99.0.1 --gateway && cvlanctl node create phone'
  printed ctl "^Endpoint = 10.99.0.1:51900"
  until_on anchor 'cvlancli ping gateway --count 1'
  # case_gateway gives this CVLAN another gateway.
  must ctl 'cvlanctl gateway unset --yes'
  echo "setup starts a gateway for phones"
}
# The machine's name server is in ctl's network namespace. The machine has no block in /etc/hosts, so only DNS resolves a name.
case_dns() {
  local pid='$(systemctl show -p MainPID --value cvland)' stopped
  local internet_name='getent hosts bank.example' cvlan_name='getent hosts anchor.office.internal'
  if ! command -v dnsmasq >/dev/null; then skip "DNS was not tested under systemd: dnsmasq is not installed"; return; fi
  # With --no-daemon it would stall on a TCP connection whose private query the machine has blocked.
  ip netns exec "$lan-ctl" dnsmasq --keep-in-foreground --pid-file= --log-facility=- --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ \
    --host-record=bank.example,$internet --listen-address=10.99.0.1 --bind-interfaces 2>/dev/null &
  dns_server=$!
  container_add names 10.99.0.98/24
  must names 'mkdir /etc/cvlan && echo CVLAN_LISTEN_PORT=51821 >/etc/cvlan/machine.env'
  must names 'printf "nameserver 10.99.0.1\noptions timeout:1 attempts:1\n" >/etc/resolv.conf && ip rule >rules && ip -6 rule >rules6 &&
    mkdir /etc/systemd/system/cvlan-ctrl.service.d &&
    printf "[Service]\nEnvironment=CVLAN_NAMES=none\n" >/etc/systemd/system/cvlan-ctrl.service.d/names.conf'
  # Like dnsmasq, this service notices a new name only when it is reloaded.
  must anchor 'systemd-run --unit dnsmasq --property "ExecReload=/bin/cp /etc/hosts /run/reloaded-hosts" sleep infinity'
  must names "$(on ctl 'cvlanctl token create --install 2>/dev/null')"
  until_on names "$cvlan_name && $internet_name"
  until_on anchor 'grep names.office.internal /run/reloaded-hosts && systemctl stop dnsmasq'

  # A reload must not end the watchdog.
  must names 'systemctl daemon-reload'
  stopped=$(date +%s%3N)
  must names "kill -STOP $pid"
  until_on names "$internet_name"
  echo "a stopped cvland: internet names resolve after $(($(date +%s%3N) - stopped)) ms"
  until_on names "$cvlan_name"
  echo "a stopped cvland: the CVLAN's names resolve after $(($(date +%s%3N) - stopped)) ms"
  must names 'journalctl -u cvland | grep "Watchdog timeout"'

  # After a rollback, this unit runs a program that does not feed the watchdog.
  must names 'mkdir -p /etc/systemd/system/cvland.service.d && cd /etc/systemd/system/cvland.service.d &&
    printf "[Service]\nType=exec\nExecStart=\nExecStart=sleep infinity\n" >old.conf && systemctl daemon-reload &&
    [ "$(systemctl show -p WatchdogUSec --value cvland)" = 7s ] && systemctl restart cvland &&
    [ "$(systemctl show -p WatchdogUSec --value cvland)" = 0 ] && rm old.conf && systemctl daemon-reload && systemctl restart cvland'
  until_on names "$cvlan_name"

  check_resolved_under_systemd

  must names 'printf "[Service]\nRestart=no\n" >/etc/systemd/system/cvland.service.d/once.conf && systemctl daemon-reload'
  must names "kill -KILL $pid"
  until_on names '! ip link show cvlan0'
  must names "$internet_name && ! $cvlan_name && ! ip rule | cmp -s rules"
  must names "dpkg -P cvlan && ip rule | diff rules - && ip -6 rule | diff rules6 - && $internet_name"
  container_remove names
  kill "$dns_server" && dns_server=
  echo "names resolve as before after kill -9, and a purge removes the remaining rules"
}
# The sandbox of cvland's unit must allow the configuration of systemd-resolved.
check_resolved_under_systemd() {
  if ! { cp "$TOOLS"/resolved/systemd-resolved_*.deb "$work/shared" &&
    on names 'dpkg-deb -x /shared/systemd-resolved_*.deb /tmp/resolved && /tmp/resolved/usr/bin/resolvectl --version'; } >/dev/null 2>&1; then
    skip "systemd-resolved was not tested under systemd: this host has no package of it that runs on Debian 12"
    return
  fi
  must names 'dpkg --force-depends-version -i /shared/systemd-resolved_*.deb && systemctl reload dbus &&
    systemctl restart systemd-resolved && resolvectl dns eth0 10.99.0.1 && systemctl restart cvland'
  until_on names 'resolvectl query anchor.office.internal | grep "link: cvlan0" && getent hosts anchor && getent hosts bank.example'
  echo "cvland configures systemd-resolved from its unit"
}
case_dead() {
  local own
  own=$(on dead "ip -4 -o address show eth0 | grep -o '10[.0-9]*' | head -1")
  must ctl "nft 'table ip leaks { chain in { type filter hook input priority 0; ip saddr $own ip daddr $internet counter; }; }'"
  must dead "systemd-run -q sh -c 'for _ in \$\$(seq 1000); do ping -i 0.02 -w 1 $internet || sleep 0.02; done'"
  start_update dead no-cvland &
  until_on dead "cvlan-ctrl status -o json | grep -Pzo '(?s)\"running\": true.*\"data_plane\": null.*\"exit\": \"anchor\"'"
  wait $!
  printed dead "^cvland .*(rolled_back)"
  assert_rolled_back dead "cvland does not start, and the machine uses an exit node"
  on ctl 'nft list table ip leaks' | grep 'packets 0 ' >/dev/null || failed dead "packets bypassed the exit node"
  start_update dead no-cvland
  printed dead "(blocklisted)"
}
case_mute() {
  start_update mute dropping &
  await_phase mute installed
  power_cycle mute
  assert_rolled_back mute "no packet passes, and the machine reboots"
}
case_hung() {
  start_update hung hanging &
  await_phase hung installed
  on hung '/usr/lib/cvlan/update /shared/good.deb' >"$work/second" 2>&1 || true
  grep -q '(busy)' "$work/second" || failed hung "a second update ran concurrently"
  power_cycle hung
  assert_rolled_back hung "cvlan-ctrl hangs, and the machine reboots"
}
case_busy() {
  start_update busy no-ctrl &
  await_phase busy installed
  # dpkg waits for its input, and holds its lock.
  on busy 'systemd-run -q sh -c "sleep 100000 | dpkg --set-selections"'
  until grep -q 'waiting for another package manager' "$work/busy.out"; do
    kill -0 $! 2>/dev/null || failed busy "the rollback did not wait for dpkg"
    sleep 0.3
  done
  power_cycle busy
  assert_rolled_back busy "another package manager runs, and the machine reboots during the rollback"
}
case_full() {
  # As after a manual installation, no rollback package is stored. The updater's files grow with the uncompressed package.
  must full 'mount -t tmpfs -o size=$((8 * $(stat -c %s /shared/no-ctrl.deb))) tmpfs /var/lib/cvlan-update'
  start_update full no-ctrl &
  await_phase full installed
  on full 'cat /dev/zero >/var/lib/cvlan-update/filling' 2>/dev/null || true
  wait $!
  printed full "(rolled_back)"
  assert_rolled_back full "the package was installed manually, and the disk fills"
}
case_server() {
  start_update server dropping
  printed server "(rolled_back)"
  assert_rolled_back server "no packet passes, and access rules forbid the machine's pings"
}
case_wrecked() {
  start_update wrecked wrecked &
  await_phase wrecked installed
  power_cycle wrecked
  assert_rolled_back wrecked "the package breaks its programs, its launcher and its unit, and the machine reboots"
  must wrecked '[ ! -e /usr/lib/cvlan/updater ] && [ ! -e /usr/local/lib/systemd/system/cvlan-update.service ]'
}
case_legacy() {
  start_update legacy no-programs &
  await_phase legacy installed
  power_cycle legacy
  assert_rolled_back legacy "the released updater installs broken programs, and the machine reboots"
  must legacy 'cvlancli update /shared/good.deb && cmp /var/lib/cvlan-update/installed /shared/good.deb'
  until_on legacy 'cvlancli ping anchor --count 1'
  echo "the released updater installs this version"
}
case_revert() {
  start_update revert released-dropping &
  await_phase revert installed
  # As if /usr/local were read-only. The unit of the released package then runs the released updater.
  must revert 'rm -r /usr/local/lib/systemd/system'
  power_cycle revert
  assert_rolled_back revert "the released updater finishes an update that this version has started"
  must revert 'cvlancli update /shared/released-2.deb && cmp /var/lib/cvlan-update/installed /shared/released-2.deb'
  until_on revert 'cvlancli ping anchor --count 1'
  echo "this version installs the released one"
}
case_fleet() {
  await_fleet
  ! on ctl 'cvlanctl node upgrade fleet1 fleet2 fleet3' >"$work/ctl.out" 2>&1 || failed ctl "a broken version was rolled out"
  for machine in fleet1 fleet2; do must $machine 'grep -x "code: rolled_back" /var/lib/cvlan-update/failed'; done
  assert_rolled_back fleet2 "a rollout stops after two machines"
  must fleet3 '[ ! -e /var/lib/cvlan-update/asked ]'
}
case_gateway() {
  container_add edge 10.99.0.100/24
  must edge "dpkg -i /shared/cvlan-gateway_1.0_*.deb && printf '%s\n' CVLAN_ENDPOINT=10.99.0.100:51820 \
    CVLAN_JOIN_TOKEN=$(on ctl 'cvlanctl vrouter add edge -o name') >/etc/cvlan/vrouter.env && systemctl enable --now vrouterd"
  until_on ctl 'cvlanctl gateway set edge'
  # A join that takes more than 10 seconds leaves the token until the next start.
  must edge 'systemctl restart vrouterd && [ "$(cat /etc/cvlan/vrouter.env)" = CVLAN_ENDPOINT=10.99.0.100:51820 ]'
  until_on edge 'test -S /run/wireguard/gateway51820.sock && [ "$(stat -c "%U:%G %a" /run/wireguard)" = "root:root 755" ]'
  must edge '[ "$(stat -L -c %a /run/wireguard/gateway51820.sock)" = 600 ]'
  # policy-rc.d forbids the restart of an upgrade.
  must edge "$forbid_services"' && before=$(pgrep -x vrouterd) && dpkg -i /shared/cvlan-gateway_1.0_*.deb &&
    [ -z "$(systemctl list-jobs --no-legend vrouterd.service)" ] && [ "$(pgrep -x vrouterd)" = "$before" ]'
  printed edge "policy-rc.d forbids the restart of vrouterd.service"
  echo "a gateway runs"
}
# Waits until the controller is ready and runs as this user, who owns all its data.
runs_as() { # MACHINE USER
  until_on "$1" '[ -z "$(systemctl list-jobs --no-legend cvlan-api.service)" ] && curl -fs http://127.0.0.1:9443/readyz'
  must "$1" "[ \$(ps -o user:20= -p \$(systemctl show -p MainPID --value cvlan-api)) = $2 ] &&
    [ -z \"\$(find /var/lib/cvlan-api ! -user $2)\" ]"
}
# An upgrade from a version whose service runs as root, and the rollback. RELEASED=FILE names a real package of such a version.
case_service_user() {
  if [ -n "${RELEASED-}" ]; then
    cp "$RELEASED" "$work/shared/root.deb"
  else
    dpkg-deb -R "$work"/shared/cvlan-controller_1.0_*.deb "$work/tree"
    sed -i 's/^Version: .*/Version: 0.9/' "$work/tree/DEBIAN/control"
    sed -i '/cvlan-api service-user/d' "$work/tree/DEBIAN/postinst"
    rm -r "$work/tree/usr/share/cvlan/install/"*
    dpkg-deb --root-owner-group -Znone -b "$work/tree" "$work/shared/root.deb" >/dev/null
    rm -r "$work/tree"
  fi
  container_add solo 10.99.0.99/24
  must solo 'dpkg -i /shared/root.deb && install -d -m 700 /var/backups/cvlan &&
    printf "%s\n" CVLAN_NODE_LISTEN=0.0.0.0:443 CVLAN_BACKUP_DIR=/var/backups/cvlan >/etc/cvlan/api.env &&
    systemctl enable --now cvlan-api && cp /var/lib/cvlan-api/keys/ca.key first.key'
  runs_as solo root
  must solo 'dpkg -i /shared/cvlan-controller_1.0_*.deb'
  printed solo "CVLAN_BACKUP_DIR: cvlan-api cannot write /var/backups/cvlan"
  runs_as solo root
  must solo 'chown -R cvlan-api: /var/backups/cvlan && dpkg -i /shared/cvlan-controller_1.0_*.deb'
  runs_as solo cvlan-api
  must solo 'dpkg -i /shared/root.deb'
  runs_as solo cvlan-api
  must solo 'systemctl stop cvlan-api && cvlan-api views rebuild --data-dir /var/lib/cvlan-api && systemctl start cvlan-api &&
    cmp first.key /var/lib/cvlan-api/keys/ca.key'
  runs_as solo cvlan-api
  container_remove solo
  echo "the controller's data belongs to its own user, also after a rollback"
}
agent_runs_as() { # USER NODE
  until_on elder "[ \"\$(ps -o user= -C cvland,cvlan-ctrl | xargs)\" = '$1 $1' ] && $is_connected && ping -c 1 -W 1 anchor.office.internal"
  must elder "cvlan-ctrl status -o json | grep -F '$2' && [ -z \"\$(find /var/lib/cvlan /var/lib/cvland ! -user $1)\" ]"
}
case_agent_user() {
  local node
  if [ -n "${RELEASED_MACHINE-}" ]; then
    base=$RELEASED_MACHINE version=0.9 build_package as-root true
  else
    version=0.9 build_package as-root run_as_root
  fi
  container_add elder 10.99.0.97/24
  must elder "dpkg -i /shared/as-root.deb && echo $(on ctl 'cvlanctl token create --install 2>/dev/null' | grep -o 'cvj_[^ ]*') >/etc/cvlan/token &&
    systemctl restart cvland cvlan-ctrl"
  until_on elder "$is_connected"
  node=$(on elder 'cvlan-ctrl status -o json' | grep '^  "node_id"')
  agent_runs_as root "$node"

  # The old updater rolls back, after the new units have given the state to the user.
  start_update elder no-ctrl
  must elder 'id cvlan'
  agent_runs_as root "$node"
  must elder 'cvlancli update'
  agent_runs_as cvlan "$node"
  must elder 'dpkg -i /shared/as-root.deb'
  agent_runs_as root "$node"
  must elder 'dpkg -i /shared/cvlan_1.0_*.deb && echo 127.0.0.1 localhost >/etc/hosts.new && mv /etc/hosts.new /etc/hosts'
  agent_runs_as cvlan "$node"
  until_on elder 'grep anchor /etc/hosts'

  # Root downloads only with the CAs in its own list.
  must elder 'cvlancli update && : >/var/lib/cvlan-update/authorities && ! cvlancli update'
  printed elder "lacks the CA"
  must elder 'dpkg -P cvlan && ! { find /etc /run/wireguard /var/lib -name "cvlan*" ! -path /etc/cvlan; cat /etc/hosts; nft list tables; ip rule; } | grep "cvlan\|51820"'
  container_remove elder
  echo "the agent keeps its node from root to its own user, and back"
}
# Today's daemons, with a cvlancli that lacks the command `lock`.
remove_lock_command() { replace_program cvlancli '[ "$1" != lock ] && exec /usr/lib/cvlan/cvlancli "$@"' && ln usr/bin/cvland usr/lib/cvlan/cvlancli; }
case_lock() {
  local unit is_reached='ping -c 1 -W 1 anchor.office.internal'
  version=0.4.0 build_package before-locks remove_lock_command
  container_add vault 10.99.0.96/24
  # The agent cannot enter /etc/cvlan, which neither locks the machine nor hides its lock.
  must vault "install -d -m 700 /etc/cvlan && $(on ctl 'cvlanctl token create --install 2>/dev/null')"
  until_on vault "$is_reached"
  must vault 'cvlancli lock on anchor --yes && systemctl restart cvland cvlan-ctrl'
  until_on vault "cvlancli lock check && $is_reached && cvlan-ctrl status --check"

  must vault '! cvlancli update /shared/before-locks.deb'
  printed vault "cvlancli lock off"
  must vault '! dpkg -i /shared/before-locks.deb'
  printed vault "cvlancli lock off"
  must vault "cvlancli lock check && $is_reached"

  # As with rpm or an archive, nothing can refuse this installation.
  must vault 'dpkg -P cvlan && dpkg -i /shared/before-locks.deb'
  must vault "echo $(on ctl 'cvlanctl node delete vault --yes && cvlanctl token create --install' 2>/dev/null | grep -o 'cvj_[^ ]*') >/etc/cvlan/token"
  for unit in cvland cvlan-ctrl; do
    must vault "! systemctl restart $unit"
    until_on vault "journalctl -u $unit | grep 'install CVLAN 0.5 or later, or delete /etc/cvlan-lock'"
  done
  must vault 'rm -r /etc/cvlan-lock'
  until_on vault "$is_reached"
  container_remove vault
  echo "a locked machine refuses a version that ignores the lock, and does not start one"
}
# The restore without a recovery key. A new container replaces ctl, and has its name and address afterwards.
case_restore() {
  local password=a-password-for-the-drill login
  must ctl "{ sed -n 's/.*\"password\": *\"\([^\"]*\)\".*/\1/p' /var/lib/cvlan-api/keys/bootstrap; echo $password; } |
    cvlanctl passwd --password-stdin"
  must ctl 'cd /shared && cp -r /var/lib/cvlan-api/keys safe-keys && cvlanctl log keys -o name >voters.keys &&
    cvlanctl cluster backup --to cvlan.cvbackup --keys voters.keys'
  container_remove ctl
  container_add ctl 10.99.0.1/24
  must ctl 'cd /shared && dpkg -i cvlan-controller_1.0_*.deb &&
    cvlan-api restore --from cvlan.cvbackup --keys safe-keys --voters voters.keys --data-dir /var/lib/cvlan-api'
  must ctl 'cvlan-api setup 10.99.0.1 --tenant unwanted --backup-dir /var/backups/cvlan'
  login=$(grep '^cvlanctl login ' "$work/ctl.out") || failed ctl "setup printed no login command"
  must ctl "test -e /etc/cvlan/api.env && systemctl is-enabled cvlan-api && echo $password | $login --password-stdin"
  must ctl 'cvlanctl log verify && [ "$(cvlanctl tenant list -o name)" = main ]'
  runs_as ctl cvlan-api
  # This container has no CA certificates.
  must ctl 'cvlan-api ready'
  until_on ctl 'ls /var/backups/cvlan/*.cvbackup'
  must anchor 'systemctl restart cvlan-ctrl'
  until_on anchor "$is_connected"
  must ctl 'dpkg -i /shared/cvlan-gateway_1.0_*.deb && cvlan-api setup 10.99.0.1 --backup-dir /var/backups/cvlan --gateway'
  printed ctl "already has a gateway, on vrouter edge"
  echo "a restored controller runs after setup"
}

# The package starts no controller. An upgrade restarts the relay only if it is running.
case_relay_host() {
  local install='dpkg -i /shared/cvlan-controller_1.0_*.deb'
  local before
  container_add relay "10.99.0.$((++at))/24"
  must relay "$install"
  start_relay relay "10.99.0.$at"
  before=$(on relay 'systemctl show -P InvocationID cvlan-relay')
  must relay "$install"
  until_on relay "systemctl is-active cvlan-relay && [ \$(systemctl show -P InvocationID cvlan-relay) != $before ]"
  must relay "systemctl stop cvlan-relay && $install && [ \$(systemctl is-active cvlan-relay) = inactive ]"
  must relay '! systemctl is-active cvlan-api && [ ! -e /var/lib/cvlan-api ]'
  must relay 'systemctl start cvlan-relay && dpkg -r cvlan-controller && ! systemctl is-active cvlan-relay'
  must ctl 'cvlanctl cluster relay remove relay --yes'
  container_remove relay
  echo "a stand-alone relay runs without a controller on its host"
}

[ "$suite" != user ] || { case_agent_user; exit; }
if [ "$suite" = lifecycle ]; then
  case_relay_host
  until_on good 'cvlan-ctrl status --check'
  begun=$SECONDS
  start_update good no-ctrl
  printed good "(rolled_back)"
  assert_rolled_back good "cvlan-ctrl does not start"
  until_on good 'cvlan-ctrl status --check'
  case_good
  case_agent_user
  case_lock
  case_dns
  case_phone
  case_gateway
  case_restore
  case_service_user
  exit
fi

build_package no-cvland replace_program cvland 'exit 1'
build_package hanging replace_program cvlan-ctrl 'trap "" TERM; exec sleep 100000'
build_package dropping drop_packets
build_package wrecked break_updater
build_package no-programs break_programs
if [ -n "${RELEASED_MACHINE-}" ]; then
  base=$RELEASED_MACHINE version=1.0 build_package released true
else
  version=1.0 build_package released downgrade_updater
fi
base=$work/shared/released.deb build_package released-2 true
base=$work/shared/released.deb build_package released-dropping drop_packets
install_command=$(on ctl 'cvlanctl token create --install --max-uses 20 2>/dev/null')
machines=(dead mute hung busy full server wrecked revert fleet1 fleet2 fleet3)
for machine in "${machines[@]}"; do join "$machine"; until_on "$machine" 'cvlancli ping anchor --count 1'; done
container_add legacy "10.99.0.$((++at))/24"
must legacy "dpkg -i /shared/released.deb && echo $(grep -o 'cvj_[^ ]*' <<<"$install_command") >/etc/cvlan/token && systemctl restart cvland cvlan-ctrl"
until_on legacy 'cvlancli ping anchor --count 1'

# `dead` reaches the internet, an address of ctl, through an exit node. `server` accepts only inbound connections.
must ctl "ip address add $internet dev lo && cvlanctl route add 0.0.0.0/0 --via anchor &&
  cvlanctl policy deny node:server any all --name inbound-only"
for machine in anchor dead; do must $machine 'ip route add default via 10.99.0.1'; done
until_on dead "cvlancli exit anchor && ping -c 1 -W 1 $internet"
until_on server '! cvlancli ping anchor --count 1'

offer no-ctrl
for machine in good legacy "${machines[@]}"; do until_on "$machine" 'cvlan-ctrl status --check'; done
begun=$SECONDS cases=()
for name in good dead mute hung busy full server wrecked legacy revert fleet; do "case_$name" & cases+=($!); done
result=0
for pid in "${cases[@]}"; do wait "$pid" || result=1; done
[ $result = 0 ] || exit 1

offer good
await_fleet
must ctl "cvlanctl node upgrade --to $new --again fleet1 fleet2 fleet3"
for machine in fleet1 fleet2 fleet3; do must $machine "cvlan-ctrl --version | grep -F $new"; done
# A rollout ends only after the last health check.
for machine in fleet1 fleet2 fleet3; do must $machine '[ ! -e /var/lib/cvlan-update/trial ]'; done
echo "a rollout of a version that works reaches all machines"

case_gateway

# Two more controllers. The install command works while the first controller is down.
for number in 2 3; do
  container_add m$number 10.99.0.10$number/24
  must m$number "dpkg -i /shared/cvlan-controller_1.0_*.deb &&
    CVLAN_JOIN_TOKEN=$(on ctl "cvlanctl cluster add m$number -o name") cvlan-api setup 10.99.0.10$number"
done
until_on ctl "[ \$(cvlanctl cluster status --no-headers --columns role | grep -c 'leader\|voter') = 3 ]"
install_command=$(on ctl 'cvlanctl token create --install 2>/dev/null')
must ctl 'systemctl stop cvlan-api'
join late
until_on late 'ping -c 1 -W 1 anchor.office.internal'
echo "a machine joins three controllers while the first one is down"
