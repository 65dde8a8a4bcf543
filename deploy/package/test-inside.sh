#!/usr/bin/env bash
# Runs in an overlay that has the release archive in /usr/local, and the packages in /tmp. See test.sh.
set -euo pipefail
trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
cd /tmp
has() { [ -e "$1" ]; }
lacks() { [ ! -e "$1" ]; }
add_hosts_block() { printf '# BEGIN cvlan0 - names of a CVLAN, kept by cvlan-ctrl\n10.20.0.3 db.office.internal\n# END cvlan0\n' >>/etc/hosts; }
update=/var/lib/cvlan-update
interrupt_update() { # RECORD
  mkdir -p $update/state/{cvlan,cvland}
  touch $update/{new,reserve,state/cvland/saved.key}
  : >$update/lock
  echo "$1" >$update/trial
}
assert_update_cancelled() {
  for file in $update/{trial,state,new,reserve} /usr/lib/cvlan/updater; do lacks "$file"; done
  [ -s $update/lock ]
}
lock() { mkdir -p /etc/cvlan-lock && echo 'self 10.20.0.2' >/etc/cvlan-lock/lock; }
# As in the releases before 0.5, the prerm of these packages accepts every upgrade.
build_old_packages() {
  mkdir -p old/DEBIAN
  printf '%s\n' 'Package: cvlan' 'Version: 0.4.0' 'Architecture: all' 'Maintainer: CVLAN' 'Description: old' >old/DEBIAN/control
  echo '#!/bin/sh' >old/DEBIAN/prerm
  chmod -R 755 old
  dpkg-deb -b old old.deb
  printf '%s\n' 'Name: cvlan' 'Version: 0.4.0' 'Release: 1' 'Summary: old' 'License: none' %description old %files >old.spec
  rpmbuild --quiet -bb old.spec --define '_topdir /tmp/rpm' --define '_rpmdir /tmp' --define '_rpmfilename old.rpm'
}
build_old_packages >/dev/null
mkdir -p /var/lib/cvlan /var/lib/cvlan-api
add_hosts_block

# dpkg: first installation, upgrade, removal, purge.
for package in cvlan cvlan-controller cvlan-gateway; do dpkg -i ${package}_1.0_*.deb >/dev/null 2>>stderr.log; done
grep -q 'cvlan-api setup NAME' stderr.log
getent passwd cvlan-api >/dev/null
grep -qx User=cvlan-api /etc/systemd/system/cvlan-api.service.d/10-user.conf
for program in cvland cvlanctl vrouterd; do
  lacks /usr/local/bin/$program
  has /usr/local/bin/$program.old
  $program --version | grep -q "^$program "
done
has /usr/share/man/man1/cvlanctl-node-create.1.gz
has /usr/share/man/man1/cvlan-api-relay.1.gz
has /usr/share/cvlan/install/machine.sh
has /usr/share/bash-completion/completions/cvlancli
has /etc/systemd/system/multi-user.target.wants/cvland.service
lacks /etc/systemd/system/multi-user.target.wants/cvlan-api.service
relay_link=/etc/systemd/system/multi-user.target.wants/cvlan-relay.service
lacks $relay_link
systemctl enable -q cvlan-relay.service && touch /etc/cvlan/relay.env
[ "$(readlink -f $relay_link)" = /usr/lib/systemd/system/cvlan-relay.service ]
rm /etc/systemd/system/multi-user.target.wants/cvland.service
has $update
interrupt_update installed
dpkg -i cvlan_1.1_*.deb >/dev/null
has $update/trial
lacks /usr/lib/cvlan/updater/update # a saved launcher would execute itself forever
lacks /etc/systemd/system/multi-user.target.wants/cvland.service # an upgrade does not enable a disabled unit
grep -q db.office.internal /etc/hosts
ssh_files=(/var/lib/cvlan-ssh/consent /etc/pam.d/cvlan-sshd /etc/systemd/system/sockets.target.wants/cvlan-ssh.socket)
for file in "${ssh_files[@]}"; do lacks "$file"; done # an upgrade turns nothing on
mkdir /var/lib/cvlan-ssh && touch "${ssh_files[@]:0:2}" && systemctl enable -q cvlan-ssh.socket
dpkg -r cvlan >/dev/null
for file in "${ssh_files[@]}"; do lacks "$file"; [ ! -L "$file" ]; done
assert_update_cancelled
lacks /var/lib/cvland/saved.key
lacks /usr/bin/cvland
has /var/lib/cvlan
[ "$(grep -c cvlan /etc/hosts)" = 0 ]
dpkg -P cvlan cvlan-controller cvlan-gateway >/dev/null 2>&1
lacks /var/lib/cvlan
lacks /etc/cvlan/relay.env
[ ! -L $relay_link ]
has /var/lib/cvlan-api

# dpkg: a locked machine refuses only the versions that ignore the lock.
lock
for package in old.deb cvlan_1.1_*.deb cvlan_1.0_*.deb; do dpkg -i "$package" >/dev/null 2>&1; done
if dpkg -i old.deb >/dev/null 2>stderr.log; then echo "dpkg downgrades a locked machine" >&2; exit 1; fi
grep -q 'first run: cvlancli lock off' stderr.log
[ "$(dpkg-query -W -f '${Status} ${Version}' cvlan)" = 'install ok installed 1.0' ]
cvlancli lock off 2>/dev/null
dpkg -i old.deb >/dev/null 2>&1
dpkg -P cvlan >/dev/null

# rpm: the same scripts, called with numbers. The block has lost its last line, and an administrator's entry follows.
add_hosts_block
sed -i 's/^# END cvlan0$/192.0.2.7 ldap.example/' /etc/hosts
# This is the default of RPM 6. The rpm commands come from the install script and from the updater.
mkdir -p /etc/rpm && echo '%_pkgverify_level all' >/etc/rpm/macros.verify
if rpm -i --nodeps cvlan-1.0.*.rpm 2>/dev/null; then echo "rpm accepts an unsigned package" >&2; exit 1; fi
rpm_of() { grep -o 'rpm -U [^"]*' "$1"; }
$(rpm_of /tmp/machine.sh) --nodeps cvlan-1.0.*.rpm
has /etc/systemd/system/multi-user.target.wants/cvland.service
interrupt_update "back: unhealthy"
$(rpm_of /tmp/linux.rs) --nodeps cvlan-1.1.*.rpm
has $update/trial
cvland --version | grep -q '^cvland '
has /etc/systemd/system/multi-user.target.wants/cvland.service
grep -q db.office.internal /etc/hosts
rpm -e cvlan
assert_update_cancelled
has /var/lib/cvland/saved.key # the rollback had not restored it yet
lacks /usr/bin/cvland
[ "$(grep -c cvlan /etc/hosts)" = 0 ]
[ "$(grep -c office.internal /etc/hosts)" = 0 ]
grep -qx '192.0.2.7 ldap.example' /etc/hosts

# rpm cannot refuse, so it warns of a downgrade, and of nothing else. test-fleet.sh shows that the older version does not start.
lock
for package in old.rpm cvlan-1.1.*.rpm cvlan-1.0.*.rpm; do $(rpm_of /tmp/linux.rs) --nodeps "$package"; done 2>stderr.log
[ "$(grep -c locked stderr.log)" = 0 ]
$(rpm_of /tmp/linux.rs) --nodeps old.rpm 2>stderr.log
grep -q 'a version before 0.5 will not start' stderr.log
