#!/usr/bin/env bash
# From nothing to a ping, and updates that work or take themselves back, on computers with systemd:
# deploy/package/test-fleet.sh PACKAGES. The folder PACKAGES has the .deb files of the version 1.0, which test.sh makes.
# It tests one rollback, one update, a gateway, a restore and the controller's user.
# With CVLAN_SOAK it tests updates under every fault, a rollout and a cluster.
# shellcheck disable=SC2016 # the computers' shells expand the quoted commands
set -euo pipefail
cd "$(dirname "$0")/../.."
packages=$(realpath "$1")
. deploy/test/lib.sh
debian=$TOOLS/debian
work=$(mktemp -d)
# An address for documentation.
internet=203.0.113.9
# shellcheck source=deploy/package/computers.sh
. deploy/package/computers.sh
trap 'trap "" INT TERM; computers_remove; rm -rf --one-file-system "$work"' EXIT

skipped() { skip "the packages were not tried under systemd: $1"; exit 0; }
failed() { # MACHINE WHAT
  {
    echo "FAILED on $1: $2"
    cat "$work/$1.out" 2>/dev/null || true
    on "$1" 'timeout 5 cvlancli status; journalctl -n 30 -o short-precise -u "cvlan*"' || true
  } >&2
  exit 1
}
until_on() { # MACHINE LINE: waits until the line succeeds there
  local end=$((SECONDS + PATIENCE))
  until on "$1" "$2" >/dev/null 2>&1; do [ $SECONDS -lt $end ] || failed "$1" "$2"; sleep 0.3; done
}
must() { on "$1" "$2" >"$work/$1.out" 2>&1 || failed "$1" "$2"; } # MACHINE LINE
said() { grep -q "$2" "$work/$1.out" || failed "$1" "it did not say: $2"; } # MACHINE TEXT

[ "$(id -u)" = 0 ] || skipped "only root can start computers"
deploy/tools.sh ip systemd-nspawn
deploy/test/install.sh debian
computer_add ctl 10.99.0.1/24 || skipped "systemd does not start in a container here"
cp "$packages"/cvlan{,-controller,-gateway}_1.0_*.deb "$work/shared"

# Makes /shared/NAME.deb, a later version. The command changes its files.
package_make() { # NAME COMMAND…
  local name=$1 tree=$work/tree; shift
  dpkg-deb -R "$work"/shared/cvlan_1.0_*.deb "$tree"
  sed -i 's/^Version: .*/Version: 2.0/' "$tree/DEBIAN/control"
  (cd "$tree" && "$@")
  dpkg-deb --root-owner-group -Znone -b "$tree" "$work/shared/$name.deb" >/dev/null
  rm -r "$tree"
}
program_replace() { rm "usr/bin/$1" && printf '#!/bin/sh\n%s\n' "$2" >"usr/bin/$1" && chmod 755 "usr/bin/$1"; }
# Both programs run and cvlan-ctrl connects, but no packet passes.
packets_drop() {
  mkdir usr/lib/systemd/system/cvland.service.d
  printf '[Service]\nPrivateNetwork=yes\n' >usr/lib/systemd/system/cvland.service.d/broken.conf
}
version_raise() {
  OLD=$old NEW=$new perl -0777 -pi -e 's/\Q$ENV{OLD}/$ENV{NEW}/g' usr/bin/cvland
  ln -f usr/bin/{cvland,cvlan-ctrl} && ln -f usr/bin/{cvland,cvlancli}
}
# As if the controller had been upgraded to this version.
offer() { must ctl "cd /usr/share/cvlan/install; cp /shared/$1.deb cvlan.$(uname -m).deb; echo $new >version; systemctl restart cvlan-api"; }

# Two commands on the controller, and one on each machine.
begun=$SECONDS
must ctl 'dpkg -i /shared/cvlan-controller_1.0_*.deb'
# As with sudo. Both users get a context, and every user may read the CA certificate.
must ctl 'useradd -m ann && SUDO_USER=ann cvlan-api setup 10.99.0.1'
line=$(grep curl "$work/ctl.out") || failed ctl "setup printed no line"
must ctl 'cvlanctl cvlan get office && runuser -l ann -c "cvlanctl cvlan get office &&
  curl -fsS --cacert /run/cvlan-api/ca.pem https://10.99.0.1:8443/install/version"'
at=1
join() { computer_add "$1" "10.99.0.$((++at))/24"; must "$1" "$line"; }
join anchor
# A user without privileges types sudo in front of the command, while another package manager runs.
computer_add good "10.99.0.$((++at))/24"
must good 'useradd -m ann && install -m 4755 /usr/bin/setpriv /usr/local/bin/become &&
  printf "%s\n" "#!/bin/sh" "exec become --reuid 0 --regid 0 --clear-groups --reset-env \"\$@\"" >/usr/local/bin/sudo &&
  chmod 755 /usr/local/bin/sudo && systemd-run -q --unit busy sh -c "sleep 100000 | dpkg --set-selections"'
until_on good 'grep "POSIX.* $(pgrep -x dpkg || echo none) " /proc/locks'
echo "sudo $line" >"$work/shared/line"
on good 'runuser -u ann -- sh </shared/line' >"$work/good.out" 2>&1 &
until grep -sq 'waiting for another package manager' "$work/good.out"; do
  kill -0 $! 2>/dev/null || failed good "the install command did not wait for dpkg"
  sleep 0.3
done
on good 'systemctl stop busy'
wait $! || failed good "the install command with sudo"
until_on good 'ping -c 1 -W 1 anchor.office.internal'
echo "from nothing to a ping: $((SECONDS - begun)) s"

must good 'runuser -u ann -- cvlancli peers anchor && ! runuser -u ann -- cvlancli leave --yes'

# Earlier versions have left the token file behind. The next start of the service removes it.
must good '[ ! -e /etc/cvlan/token ]'
must anchor "echo $(grep -o 'cvj_[^ ]*' <<<"$line") >/etc/cvlan/token && chmod 400 /etc/cvlan/token &&
  systemctl restart cvlan-ctrl && [ ! -e /etc/cvlan/token ]"

old=$(on good 'cvland --version' | cut -d' ' -f2)
new=9${old:1}
package_make good version_raise
package_make no-ctrl program_replace cvlan-ctrl 'exit 1'

step_is() { until_on "$1" "grep -q '^$2' /var/lib/cvlan-update/trial"; }
update_start() { on "$1" "cvlancli update /shared/$2.deb" >"$work/$1.out" 2>&1 || true; }
restart() { computer_crash "$1"; computer_start "$1"; }
# The old version runs as the same node, and is still the way back.
is_back() { # MACHINE CASE
  until_on "$1" '[ ! -e /var/lib/cvlan-update/trial ]'
  until_on anchor "cvlancli ping $1 --count 1"
  echo "back after $((SECONDS - begun)) s: $2"
  until_on "$1" 'flock -n /var/lib/cvlan-update/lock true'
  on "$1" "dpkg-query -W cvlan | grep -q '1[.]0\$' && [ \$(dpkg-deb -f /var/lib/cvlan-update/installed Version) = 1.0 ] &&
    cvlan-ctrl status | grep -q 'connected to'" || failed "$1" "$2: the old version does not run"
}

forbid_services='printf "#!/bin/sh\nexit 101\n" >/usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d'
case_good() {
  ! on good 'cvlancli update /shared/cvlan-controller_1.0_*.deb' >"$work/good.out" 2>&1 || failed good "another package was taken"
  said good "is not the package cvlan"
  ! on good 'apt-mark hold cvlan && cvlancli update /shared/good.deb' >"$work/good.out" 2>&1 || failed good "a hold was ignored"
  said good "is held"
  must good 'apt-mark unhold cvlan'
  # An explicit update restarts the services in spite of policy-rc.d.
  must good "$forbid_services"
  must good 'cvlancli update /shared/good.deb'
  said good "updated: cvlan-ctrl $new"
  must good 'cmp "/proc/$(systemctl show -p MainPID --value cvland)/exe" /usr/bin/cvland'
  must good 'cmp /var/lib/cvlan-update/installed /shared/good.deb && cvlancli ping anchor --count 1'
  echo "an update that works stays"
}
case_phone() {
  ! on ctl 'cvlan-api setup 10.99.0.1 --gateway' >"$work/ctl.out" 2>&1 || failed ctl "setup ran without the gateway's package"
  said ctl "needs the package cvlan-gateway"
  must ctl 'dpkg -i /shared/cvlan-gateway_1.0_*.deb && cvlan-api setup 10.99.0.1 --gateway && cvlanctl node create phone'
  said ctl "^Endpoint = 10.99.0.1:51900"
  until_on anchor 'cvlancli ping gateway --count 1'
  # case_gateway gives this CVLAN another gateway.
  must ctl 'cvlanctl gateway unset --yes'
  echo "setup starts a gateway for phones"
}
case_dead() {
  local own
  own=$(on dead "ip -4 -o address show eth0 | grep -o '10[.0-9]*' | head -1")
  must ctl "nft 'table ip beside { chain in { type filter hook input priority 0; ip saddr $own ip daddr $internet counter; }; }'"
  must dead "systemd-run -q sh -c 'for _ in \$\$(seq 1000); do ping -i 0.02 -w 1 $internet || sleep 0.02; done'"
  update_start dead no-cvland &
  until_on dead 'cvlan-ctrl status | grep "waits for cvland"'
  wait $!
  said dead "going back to the old version: cvland did not run"
  is_back dead "cvland does not start, and the machine has an exit"
  on ctl 'nft list table ip beside' | grep 'packets 0 ' >/dev/null || failed dead "packets left beside the exit"
  update_start dead no-cvland
  said dead "was tried before"
}
case_mute() {
  update_start mute dropping &
  step_is mute installed
  restart mute
  is_back mute "no packet passes, and the machine restarts"
}
case_hung() {
  update_start hung hanging &
  step_is hung installed
  on hung '/usr/lib/cvlan/update /shared/good.deb' >"$work/second" 2>&1 || true
  grep -q 'another update' "$work/second" || failed hung "a second update began beside the first"
  restart hung
  is_back hung "cvlan-ctrl hangs, and the machine restarts"
}
case_busy() {
  update_start busy no-ctrl &
  step_is busy installed
  # dpkg waits for its input, and holds its lock.
  on busy 'systemd-run -q sh -c "sleep 100000 | dpkg --set-selections"'
  until grep -q 'waiting for another package manager' "$work/busy.out"; do
    kill -0 $! 2>/dev/null || failed busy "the way back did not wait for dpkg"
    sleep 0.3
  done
  restart busy
  is_back busy "another package manager runs, and the machine restarts on the way back"
}
case_full() {
  # As after an installation by hand, no package is kept.
  must full 'mount -t tmpfs -o size=200M tmpfs /var/lib/cvlan-update'
  update_start full no-ctrl &
  step_is full installed
  on full 'cat /dev/zero >/var/lib/cvlan-update/filling' 2>/dev/null || true
  wait $!
  said full "the old version runs again"
  is_back full "the package was installed by hand, and the disk fills"
}
case_server() {
  update_start server dropping
  said server "going back"
  is_back server "no packet passes, and access rules forbid the machine's pings"
}
case_fleet() {
  ! on ctl 'cvlanctl node upgrade fleet1 fleet2 fleet3' >"$work/ctl.out" 2>&1 || failed ctl "a broken version was rolled out"
  said ctl 'it failed on fleet1, fleet2; others were not asked: 1'
  is_back fleet2 "a rollout stops after two machines"
  must fleet3 '[ ! -e /var/lib/cvlan-update/asked ]'
}
case_gateway() {
  computer_add edge 10.99.0.100/24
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
  said edge "policy-rc.d forbids the restart of vrouterd.service"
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
  computer_add solo 10.99.0.99/24
  must solo 'dpkg -i /shared/root.deb && install -d -m 700 /var/backups/cvlan &&
    printf "%s\n" CVLAN_NODE_LISTEN=0.0.0.0:443 CVLAN_BACKUP_DIR=/var/backups/cvlan >/etc/cvlan/api.env &&
    systemctl enable --now cvlan-api && cp /var/lib/cvlan-api/keys/ca.key first.key'
  runs_as solo root
  must solo 'dpkg -i /shared/cvlan-controller_1.0_*.deb'
  said solo "CVLAN_BACKUP_DIR: cvlan-api cannot write /var/backups/cvlan"
  runs_as solo root
  must solo 'chown -R cvlan-api: /var/backups/cvlan && dpkg -i /shared/cvlan-controller_1.0_*.deb'
  runs_as solo cvlan-api
  must solo 'dpkg -i /shared/root.deb'
  runs_as solo cvlan-api
  must solo 'systemctl stop cvlan-api && cvlan-api views rebuild --data-dir /var/lib/cvlan-api && systemctl start cvlan-api &&
    cmp first.key /var/lib/cvlan-api/keys/ca.key'
  runs_as solo cvlan-api
  computer_remove solo
  echo "the controller's data belongs to its own user, also after a rollback"
}
# The drill of docs/backup.md. A new computer replaces ctl, and has its name and address afterwards.
case_restore() {
  local password=a-password-for-the-drill login
  must ctl "{ sed -n 's/.*\"password\": *\"\([^\"]*\)\".*/\1/p' /var/lib/cvlan-api/keys/bootstrap; echo $password; } |
    cvlanctl passwd --password-stdin"
  must ctl 'cd /shared && cp -r /var/lib/cvlan-api/keys safe-keys && cvlanctl log keys -o name >voters.keys &&
    cvlanctl cluster backup --to cvlan.cvbackup --keys voters.keys'
  computer_remove ctl
  computer_add ctl 10.99.0.1/24
  must ctl 'cd /shared && dpkg -i cvlan-controller_1.0_*.deb &&
    cvlan-api restore --from cvlan.cvbackup --keys safe-keys --voters voters.keys --data-dir /var/lib/cvlan-api'
  must ctl 'cvlan-api setup 10.99.0.1 --tenant unwanted --backup-dir /var/backups/cvlan'
  login=$(grep '^cvlanctl login ' "$work/ctl.out") || failed ctl "setup printed no login command"
  must ctl "test -e /etc/cvlan/api.env && systemctl is-enabled cvlan-api && echo $password | $login --password-stdin"
  must ctl 'cvlanctl log verify && [ "$(cvlanctl tenant list -o name)" = main ]'
  runs_as ctl cvlan-api
  # This computer has no CA certificates.
  must ctl 'cvlan-api ready'
  until_on ctl 'ls /var/backups/cvlan/*.cvbackup'
  must anchor 'systemctl restart cvlan-ctrl'
  until_on anchor 'cvlan-ctrl status | grep "connected to"'
  must ctl 'dpkg -i /shared/cvlan-gateway_1.0_*.deb && cvlan-api setup 10.99.0.1 --backup-dir /var/backups/cvlan --gateway'
  said ctl "already has a gateway"
  said ctl "cvlanctl vrouter remove controller"
  echo "a restored controller runs after setup"
}

if [ -z "${CVLAN_SOAK-}" ]; then
  # The broken version fails a short health check, too. The rollback installs the script with the real limits again.
  must good "sed -i 's/^steady=10 patience=45\$/steady=2 patience=10/' /usr/lib/cvlan/update && grep -q ^steady=2 /usr/lib/cvlan/update"
  until_on good 'cvlan-ctrl status --check'
  begun=$SECONDS
  update_start good no-ctrl
  said good "going back to the old version"
  is_back good "cvlan-ctrl does not start"
  until_on good 'cvlan-ctrl status --check'
  case_good
  case_phone
  case_gateway
  case_restore
  case_service_user
  exit
fi

package_make no-cvland program_replace cvland 'exit 1'
package_make hanging program_replace cvlan-ctrl 'trap "" TERM; exec sleep 100000'
package_make dropping packets_drop
line=$(on ctl 'cvlanctl token create --install --max-uses 20 2>/dev/null')
machines=(dead mute hung busy full server fleet1 fleet2 fleet3)
for machine in "${machines[@]}"; do join "$machine"; until_on "$machine" 'cvlancli ping anchor --count 1'; done

# `dead` reaches the internet, an address of ctl, through an exit. `server` may only be reached.
must ctl "ip address add $internet dev lo && cvlanctl route add 0.0.0.0/0 --via anchor &&
  cvlanctl policy deny node:server any all --name inbound-only"
for machine in anchor dead; do must $machine 'ip route add default via 10.99.0.1'; done
until_on dead "cvlancli exit anchor && ping -c 1 -W 1 $internet"
until_on server '! cvlancli ping anchor --count 1'

offer no-ctrl
for machine in good "${machines[@]}"; do until_on "$machine" 'cvlan-ctrl status --check'; done
begun=$SECONDS cases=()
for name in good dead mute hung busy full server fleet; do "case_$name" & cases+=($!); done
result=0
for pid in "${cases[@]}"; do wait "$pid" || result=1; done
[ $result = 0 ] || exit 1

offer good
for machine in fleet1 fleet2 fleet3; do until_on $machine 'cvlan-ctrl status --check'; done
must ctl "cvlanctl node upgrade --to $new --again fleet1 fleet2 fleet3"
said ctl "runs $new (3 of 3)"
echo "a rollout of a version that works reaches all machines"

case_gateway

# Two more controllers. The line for machines works while the first one is off.
for number in 2 3; do
  computer_add m$number 10.99.0.10$number/24
  must m$number "dpkg -i /shared/cvlan-controller_1.0_*.deb &&
    CVLAN_JOIN_TOKEN=$(on ctl "cvlanctl cluster add m$number -o name") cvlan-api setup 10.99.0.10$number"
done
until_on ctl "[ \$(cvlanctl cluster status --no-headers --columns role | grep -c 'leader\|voter') = 3 ]"
line=$(on ctl 'cvlanctl token create --install 2>/dev/null')
must ctl 'systemctl stop cvlan-api'
join late
until_on late 'ping -c 1 -W 1 anchor.office.internal'
echo "a machine joins three controllers while the first one is off"
