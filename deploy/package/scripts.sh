#!/usr/bin/env bash
# Writes the maintainer scripts for dpkg and rpm: deploy/package/scripts.sh OUT UNITS PROGRAMS START PURGE
# START is a shell condition for starting the units after the first installation. PURGE is a shell command.
# dpkg passes an action ("configure", "remove", "purge"). rpm passes the number of versions that remain installed.
set -euo pipefail
out=$1 units=$2 programs=$3 start=$4 purge=$5
mkdir -p "$out"

is_locked='is_locked() { [ -e /etc/cvlan-lock/lock ] || [ -L /etc/cvlan-lock/lock ]; }'

# Debian Policy 9.3.3: an administrator's policy-rc.d decides whether a package may start or stop a service.
policy_function() {
  cat <<'END'
is_allowed() { # UNIT ACTION
  [ -x /usr/sbin/policy-rc.d ] || return 0
  # An administrator has requested this update, and its health check needs the installed version to run.
  [ ! -e /var/lib/cvlan-update/trial ] || case $1 in cvland.* | cvlan-ctrl.*) return 0 ;; esac
  verdict=0
  /usr/sbin/policy-rc.d "$1" "$2" || verdict=$?
  [ $verdict = 101 ] || return 0
  echo "cvlan: policy-rc.d forbids the $2 of $1" >&2
  return 1
}
END
}

cat >"$out/preinst" <<END
#!/bin/sh
units="$units"
END
cat >>"$out/preinst" <<'END'
# An upgrade does not start services that are stopped.
case "$1" in upgrade | [2-9]) ;; *) exit 0 ;; esac
END
case $units in *cvlan-ctrl*)
  cat >>"$out/preinst" <<'END'
# The shell updater of version 0.2 saves no copy of itself. It has to finish its update after a reboot, because the
# programs of this package may be broken. The launcher, which names this directory, must not be saved in its place.
saved=/usr/lib/cvlan/updater
if [ -e /var/lib/cvlan-update/trial ] && [ ! -e $saved/cvlancli ] && [ ! -e $saved/update ] &&
  [ -f /usr/lib/cvlan/update ] && ! grep -qF $saved /usr/lib/cvlan/update; then
  mkdir -p $saved && cp /usr/lib/cvlan/update $saved/update.new && sync $saved/update.new && mv $saved/update.new $saved/update
fi
END
esac
cat >>"$out/preinst" <<'END'
[ -d /run/systemd/system ] || exit 0
for unit in $units; do
  # A failed service may work with the new version.
  if [ "$(systemctl is-active "$unit")" = inactive ]; then touch "/run/$unit.off"; else rm -f "/run/$unit.off"; fi
done
exit 0
END

cat >"$out/postinst" <<END
#!/bin/sh
set -e
units="$units" programs="$programs"
$(policy_function)
END
cat >>"$out/postinst" <<'END'
# dpkg passes the previous version, also after a removal.
case "$1:$2" in configure: | 1:) first=yes ;; configure:* | [2-9]:*) first= ;; *) exit 0 ;; esac
# Files from the release archive in /usr/local take precedence, so systemd and the shell would run the old programs.
set --
for unit in $units; do set -- "$@" "lib/systemd/system/$unit"; done
case $units in *cvlan-ctrl*)
  for unit in cvlan-user.service cvlan-helper.socket cvlan-helper@.service cvlan-ssh.socket cvlan-ssh@.service; do set -- "$@" "lib/systemd/system/$unit"; done
esac
case $units in *cvlan-api*)
  for unit in cvlan-backup-host.service cvlan-backup-host.timer cvlan-relay.service; do set -- "$@" "lib/systemd/system/$unit"; done
esac
for program in $programs; do set -- "$@" "bin/$program"; done
for file in "$@"; do
  file=/usr/local/$file
  [ -f "$file" ] || continue
  mv "$file" "$file.old"
  echo "cvlan: $file was installed from an archive; renamed it to $file.old" >&2
done
END
case $units in *cvlan-ctrl*)
  cat >>"$out/postinst" <<'END'
# The daemons' units make this directory read-only, if it exists when they start.
install -d -m 755 /var/lib/cvlan-update
# An image may boot with a read-only /etc. Without this user, the daemons run as root.
id cvlan >/dev/null 2>&1 || systemd-sysusers /usr/lib/sysusers.d/cvlan.conf 2>/dev/null ||
  useradd --system --user-group --home-dir / --shell /usr/sbin/nologin --comment "CVLAN agent" cvlan || true
END
esac
case $units in *cvlan-api*)
  cat >>"$out/postinst" <<'END'
# The command prints the reason if the service has to keep running as root.
[ -e /etc/systemd/system/cvlan-api.service.d/10-user.conf ] || /usr/bin/cvlan-api service-user || true
END
esac
cat >>"$out/postinst" <<END
[ -z "\$first" ] || { $start; } || exit 0
END
cat >>"$out/postinst" <<'END'
[ -z "$first" ] || systemctl enable $units >/dev/null 2>&1 || true
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
# A rollback removes these units' files, and systemd then closes the sockets but leaves the units active.
case $units in *cvlan-ctrl*) systemctl try-restart cvlan-helper.socket cvlan-ssh.socket || true ;; esac
[ ! -e /usr/lib/systemd/system/cvlan-upgrade.path ] || case $units in *cvlan-ctrl*) ! is_allowed cvlan-upgrade.path start || systemctl start cvlan-upgrade.path || true ;; esac
set --
for unit in $units; do
  if [ -e "/run/$unit.off" ]; then rm "/run/$unit.off"; continue; fi
  if systemctl is-active -q "$unit"; then action=restart; elif systemctl is-enabled -q "$unit"; then action=start; else continue; fi
  if is_allowed "$unit" $action; then set -- "$@" "$unit"; fi
done
# Only an administrator starts a stand-alone relay.
case $units in *cvlan-api*)
  if systemctl is-active -q cvlan-relay.service && is_allowed cvlan-relay.service restart; then set -- "$@" cvlan-relay.service; fi
esac
# The old programs are still running, so traffic stops only during the restart. With --no-block, a service that never
# becomes ready cannot block the package manager.
[ $# = 0 ] || systemctl --no-block restart "$@" || true
END

cat >"$out/prerm" <<END
#!/bin/sh
set -e
END
case $units in *cvlan-ctrl*)
  echo "$is_locked" >>"$out/prerm"
  cat >>"$out/prerm" <<'END'
case "$1 ${2-}" in "upgrade 0."[0-4].*)
  if is_locked; then
    echo "cvlan: this machine is locked, and version $2 would ignore that; to downgrade, first run: cvlancli lock off" >&2
    # After a failure dpkg asks the other package's prerm, which agrees. Without that script, dpkg keeps this version.
    rm -f "${DPKG_ADMINDIR:-/var/lib/dpkg}/tmp.ci/prerm"
    exit 1
  fi
esac
END
  # rpm lets no installed package refuse its replacement. The drop-in 10-lock.conf keeps the older daemons from starting.
  cat >"$out/downgrade-trigger" <<END
#!/bin/sh
$is_locked
# An upgrade from such a version also runs this trigger.
is_locked && /usr/bin/cvlancli lock --help >/dev/null 2>&1 || exit 0
echo "cvlan: this machine is locked, so a version before 0.5 will not start; install 0.5 or later, or delete /etc/cvlan-lock" >&2
END
esac
cat >>"$out/prerm" <<END
# An upgrade stops nothing.
case "\$1" in remove | 0) ;; *) exit 0 ;; esac
$(policy_function)
stop_units() {
  [ -d /run/systemd/system ] || return 0
  allowed=
  for unit in "\$@"; do if is_allowed "\$unit" stop; then allowed="\$allowed \$unit"; fi; done
  [ -z "\$allowed" ] || systemctl stop \$allowed || true
}
END
case $units in *cvlan-ctrl*)
  cat >>"$out/prerm" <<'END'
# The updater stops first, because it restarts the daemons. Its transient unit is usually not loaded.
stop_units cvlan-upgrade.path
stop_units cvlan-upgrade.service cvlan-update.service cvlan-update-trial.service 2>/dev/null
END
esac
# The package stops and disables the relay's unit, but never enables it.
case $units in *cvlan-api*) units+=' cvlan-relay.service' ;; esac
echo "stop_units $units" >>"$out/prerm"
case $units in *cvlan-ctrl*)
  cat >>"$out/prerm" <<'END'
stop_units cvlan-helper.socket
# A later installation must not find root's consent to SSH by identity.
[ ! -e /var/lib/cvlan-ssh ] || cvlancli ssh off >/dev/null ||
  { rm -rf /var/lib/cvlan-ssh /etc/pam.d/cvlan-sshd; sed -i --follow-symlinks '/cvlancli service ssh-pam/d; /cvlancli ssh off/d' /etc/pam.d/sshd; } || true
find /run/wireguard -lname '/run/cvlan/*' -delete 2>/dev/null || true
# Removes the peers from /etc/hosts, because they become unreachable.
cvlan-ctrl remove-names || true
# Removes the device and the routing rules of a cvland that was killed. In a chroot, the rules would be those of the host's cvland.
if [ -d /run/systemd/system ]; then
  settings=$(grep -sE '^CVLAN_(IFNAME|LISTEN_PORT|CVLAND_STATE_DIR)=[^ ]*$' /etc/cvlan/machine.env | tr -d "\"'")
  env $settings cvland --clean-up || true
fi
for saved in /etc/nftables.conf /etc/sysconfig/nftables.conf; do
  ! grep -qs '^table .* cvlan-' $saved ||
    echo "cvlan: $saved still contains tables of cvland; remove them with: sed -i '/^table .* cvlan-/,/^}/d' $saved" >&2
done
update=/var/lib/cvlan-update
# An interrupted rollback may have deleted the live state, and a removal keeps the machine's identity.
if grep -qs '^back:' $update/trial && [ -d $update/state/cvlan ] && [ -d $update/state/cvland ]; then
  rm -rf /var/lib/cvlan /var/lib/cvland || true
  if ! cp -a $update/state/cvlan $update/state/cvland /var/lib; then
    echo "cvlan: cannot restore this machine's identity from $update/state; free disk space, and retry" >&2
    exit 1
  fi
fi
# An updater that still runs cancels its update when its lock file is not empty. This needs no disk space.
truncate -c -s 1 $update/lock || true
# After a reboot, an interrupted update would install the package again, or restore an outdated state.
rm -rf $update/trial $update/state $update/new $update/reserve $update/download* /usr/lib/cvlan/updater \
  /usr/local/lib/systemd/system/cvlan-update.service \
  /usr/local/lib/systemd/system/multi-user.target.wants/cvlan-update.service || true
END
esac

cat >"$out/postrm" <<END
#!/bin/sh
set -e
units="$units"
END
cat >>"$out/postrm" <<'END'
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
case "$1" in purge | 0) ;; *) exit 0 ;; esac
[ ! -d /run/systemd/system ] || systemctl reset-failed $units cvlan-update cvlan-upgrade 2>/dev/null || true
for unit in $units; do rm -f /etc/systemd/system/*.wants/"$unit"; done
[ "$1" = purge ] || exit 0
END
case $units in *cvlan-ctrl*)
  echo "$is_locked" >>"$out/postrm"
  cat >>"$out/postrm" <<'END'
for unit in $units cvlan-helper.socket; do
  for directory in "/etc/systemd/system/$unit.d" "/run/systemd/system/$unit.d"; do
    rm -f "$directory/10-root.conf" "$directory/10-rollback.conf"
    # The lock outlasts a purge, and the next installation may be an older version.
    is_locked || rm -f "$directory/10-lock.conf"
    rmdir "$directory" 2>/dev/null || true
  done
done
END
esac
echo "$purge" >>"$out/postrm"
chmod 755 "$out"/*
