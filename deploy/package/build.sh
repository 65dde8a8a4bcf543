#!/usr/bin/env bash
# Builds .deb and .rpm packages from a release archive: deploy/package/build.sh machine|servers ARCHIVE VERSION OUT [STATIC]
# `machine` also builds an archive for systems without dpkg and rpm. STATIC is a statically linked program for that archive.
# The controller's package contains the machine packages, so build those first for every architecture. They collect in OUT/install.
# The build is reproducible. RELEASE_KEY=FILE signs the machine packages.
# NEXT_KEY=FILE rotates the key that machines trust for later packages. COMPRESSION=1 trades size for time, for tests.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
roles=$1 archive=$2 version=$3 out=$(mkdir -p "$4/install" && cd "$4" && pwd) static=${5-}
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/archive"
tar -C "$work/archive" --strip-components=1 -xzf "$archive"
programs=$work/archive/bin
# All timestamps in the packages are the commit's, which the archive's files carry.
SOURCE_DATE_EPOCH=$(stat -c %Y "$programs/cvlan-api")
export SOURCE_DATE_EPOCH
case $(basename "$archive") in
  *x86_64*) deb_arch=amd64 rpm_arch=x86_64 ;;
  *aarch64*) deb_arch=arm64 rpm_arch=aarch64 ;;
  *) echo "$archive: the file name contains no supported architecture (x86_64, aarch64)" >&2; exit 1 ;;
esac
objdump=objdump
[ "$rpm_arch" = "$(uname -m)" ] || objdump=$rpm_arch-linux-gnu-objdump
libc=$(for program in "$programs"/*; do "$objdump" -T "$program"; done | grep -o 'GLIBC_2\.[0-9]*' | sort -Vu | tail -1 | cut -d_ -f2)

install=$out/install
# The daemons of a machine or `cvlancli ssh on` start these units, so no script enables them.
helper_units=(cvlan-user.service cvlan-helper.socket cvlan-helper@.service cvlan-ssh.socket cvlan-ssh@.service)
# Copies one package's files from the archive into its tree. Completions follow later, because their directory depends on the format.
build_tree() { # NAME UNITS PROGRAMS
  local tree=$work/$1 page program unit
  mkdir -p "$tree"/{etc/cvlan,usr/bin,usr/lib/systemd/system,usr/share/man/man1,usr/share/doc/"$1"}
  for program in $3; do
    # The machine's programs are hard links to one file.
    ln "$programs/$program" "$tree/usr/bin"
    for page in "$work/archive/share/man/man1/$program"{,-*}.1.gz; do
      [ ! -e "$page" ] || install -m 644 "$page" "$tree/usr/share/man/man1"
    done
  done
  [ "$1" != cvlan-gateway ] || install -m 644 "$work/archive/lib/systemd/system/vrouterd-wg."* "$tree/usr/lib/systemd/system"
  [ "$1" != cvlan ] || install -D -m 644 -t "$tree/usr/lib/sysusers.d" "$work/archive/lib/sysusers.d/cvlan.conf"
  for unit in $2 $([ "$1" != cvlan ] || echo "${helper_units[@]}") $([ "$1" != cvlan-controller ] || echo cvlan-backup-host.{service,timer} cvlan-relay.service); do
    sed 's|/usr/local/bin|/usr/bin|' "$work/archive/lib/systemd/system/$unit" >"$tree/usr/lib/systemd/system/$unit"
  done
  install -m 644 "$work/archive/share/doc/cvlan/"{README.md,CHANGELOG.md,SECURITY.md} "$tree/usr/share/doc/$1"
  install -m 644 "$work/archive/share/doc/cvlan/LICENSE" "$tree/usr/share/doc/$1/copyright"
  if [ "$1" = cvlan-controller ]; then
    install -D -m 644 -t "$tree/usr/share/cvlan/install" "$install/"*
    cp -r "$work/archive/share/doc/cvlan/docs" "$tree/usr/share/doc/$1"
  else
    install -D -m 644 "$here/needrestart.conf" "$tree/etc/needrestart/conf.d/$1.conf"
  fi
}

# Adds the updater's launcher and units. The links start the units at boot.
add_update() { # NAME
  local units=$work/$1/usr/lib/systemd/system
  install -D -m 755 "$here/launcher.sh" "$work/$1/usr/lib/cvlan/update"
  # With this key installed, `cvlancli update` accepts only signed packages from a controller.
  if [ -n "${RELEASE_KEY-}" ]; then
    mkdir -p "$work/$1/usr/share/cvlan"
    openssl pkey -in "${NEXT_KEY:-$RELEASE_KEY}" -pubout -out "$work/$1/usr/share/cvlan/release.pub"
  fi
  install -m 644 "$here/"{cvlan-update.service,cvlan-upgrade.path,cvlan-upgrade.service} "$units"
  mkdir "$units/multi-user.target.wants"
  ln -s ../cvlan-update.service ../cvlan-upgrade.path "$units/multi-user.target.wants"
}

add_completions() { # NAME PROGRAMS ZSH-DIRECTORY
  local tree=$work/$1 program share=$work/archive/share
  for program in $2; do
    [ ! -e "$share/bash-completion/completions/$program" ] ||
      install -D -m 644 -t "$tree/usr/share/bash-completion/completions" "$share/bash-completion/completions/$program"
    [ ! -e "$share/zsh/site-functions/_$program" ] ||
      install -D -m 644 -t "$tree/usr/share/zsh/$3" "$share/zsh/site-functions/_$program"
    [ ! -e "$share/fish/vendor_completions.d/$program.fish" ] ||
      install -D -m 644 -t "$tree/usr/share/fish/vendor_completions.d" "$share/fish/vendor_completions.d/$program.fish"
  done
}

build_deb() { # NAME SUMMARY RECOMMENDS
  local tree=$work/$1-deb
  cp -a "$work/$1" "$tree"
  mkdir "$tree/DEBIAN"
  install -m 755 "$work/$1-scripts/"{pre,post}{inst,rm} "$tree/DEBIAN"
  (cd "$tree" && find etc -type f -printf '/%p\n' | sort) >"$tree/DEBIAN/conffiles"
  (cd "$tree" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$tree/DEBIAN/md5sums"
  cat >"$tree/DEBIAN/control" <<END
Package: $1
Version: $version
Architecture: $deb_arch
Maintainer: CVLAN <cvlan@localhost>
Installed-Size: $(du -sk --exclude=DEBIAN "$tree" | cut -f1)
Depends: libc6 (>= $libc), libgcc-s1
${3:+Recommends: $3
}Section: net
Priority: optional
Description: $2
END
  find "$tree" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
  dpkg-deb --root-owner-group -Zzstd "-z${COMPRESSION:-6}" -b "$tree" "$out/$1_${version}_$deb_arch.deb" >/dev/null
}

build_rpm() { # NAME SUMMARY RECOMMENDS
  local tree=$work/$1 spec=$work/$1.spec
  {
    cat <<END
Name: $1
Version: $version
Release: 1
Summary: $2
License: Apache-2.0
${3:+Recommends: $3}
%description
$2
%install
cp -a $tree/. %{buildroot}
%files
%dir /etc/cvlan
END
    (cd "$tree" && find etc -type f -printf '%%config(noreplace) /%p\n' && find usr ! -type d -printf '/%p\n') | sort
    printf '%%pre\n'; tail -n +2 "$work/$1-scripts/preinst"
    printf '%%post\n'; tail -n +2 "$work/$1-scripts/postinst"
    printf '%%preun\n'; tail -n +2 "$work/$1-scripts/prerm"
    printf '%%postun\n'; tail -n +2 "$work/$1-scripts/postrm"
    [ "$1" != cvlan ] || { printf '%%triggerprein -- cvlan < 0.5\n'; tail -n +2 "$work/$1-scripts/downgrade-trigger"; }
  } >"$spec"
  # rpm's post-processing is off: the programs are already stripped, and the man pages compressed.
  rpmbuild --quiet -bb --target "$rpm_arch" "$spec" --define "_topdir $work/rpm" --define "_rpmdir $out" \
    --define '_rpmfilename %{NAME}-%{VERSION}.%{ARCH}.rpm' --define '_buildhost localhost' --define "_binary_payload w${COMPRESSION:-6}.zstdio" \
    --define 'use_source_date_epoch_as_buildtime 1' --define 'clamp_mtime_to_source_date_epoch 1' \
    --define '_build_id_links none' --define 'debug_package %{nil}' --define '__os_install_post %{nil}' >/dev/null
}

package() { # NAME SUMMARY UNITS PROGRAMS START PURGE RECOMMENDS
  build_tree "$1" "$3" "$4"
  [ "$1" != cvlan ] || add_update "$1"
  "$here/scripts.sh" "$work/$1-scripts" "$3" "$4" "$5" "$6"
  cp -a "$work/$1" "$work/$1-plain"
  add_completions "$1" "$4" vendor-completions
  build_deb "$1" "$2" "$7"
  rm -r "${work:?}/$1"
  mv "$work/$1-plain" "$work/$1"
  add_completions "$1" "$4" site-functions
  build_rpm "$1" "$2" "$7"
}

build_machine() {
  package cvlan "CVLAN agent: connects this machine to a WireGuard mesh VPN" \
    "cvland.service cvlan-ctrl.service" "cvland cvlan-ctrl cvlancli" \
    true 'rm -rf /var/lib/cvlan /var/lib/cvland /var/lib/cvlan-update /run/cvlan /etc/cvlan/token /etc/cvlan/machine.env' nftables
  local machine=cvlan-machine-$version-linux-$rpm_arch program
  mkdir "$work/$machine"
  (cd "$work/archive" && cp -a --parents bin/{cvland,cvlan-ctrl,cvlancli} lib/systemd/system/{cvland,cvlan-ctrl}.service \
    "${helper_units[@]/#/lib/systemd/system/}" lib/sysusers.d/cvlan.conf \
    share/man/man1/{cvland,cvlan-ctrl}*.1.gz share/*/*/*cvlancli* share/doc/cvlan/LICENSE "$work/$machine")
  if [ -n "$static" ]; then
    if LC_ALL=C readelf -l "$static" | grep INTERP; then echo "$static is not static" >&2; exit 1; fi
    "${objdump/objdump/strip}" --strip-debug -o "$work/static" "$static"
    chmod 755 "$work/static"
    for program in cvland cvlan-ctrl cvlancli; do ln -f "$work/static" "$work/$machine/bin/$program"; done
  fi
  tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -cf - "$machine" |
    gzip -n "-${COMPRESSION:-9}" >"$install/cvlan.$rpm_arch.tar.gz"
  [ -z "$static" ] || cp "$install/cvlan.$rpm_arch.tar.gz" "$out/$machine-static.tar.gz"
  cp "$out/cvlan_${version}_$deb_arch.deb" "$install/cvlan.$rpm_arch.deb"
  cp "$out/cvlan-$version.$rpm_arch.rpm" "$install/cvlan.$rpm_arch.rpm"
  [ -z "${RELEASE_KEY-}" ] || for package in "$install/cvlan.$rpm_arch."{deb,rpm}; do "$here/sign.sh" "$package"; done
}

build_servers() {
  local sums
  sums=$(cd "$install" && sha256sum -- cvlan.*.{deb,rpm,tar.gz})
  basename "$archive" | sed 's/^cvlan-//; s/-linux-.*//' >"$install/version"
  SUMS=$sums perl -pe 's/\@SUMS\@/$ENV{SUMS}/' "$here/machine.sh" >"$install/machine.sh"
  package cvlan-controller "CVLAN controller for a self-hosted WireGuard mesh VPN, with cvlanctl" \
    "cvlan-api.service" "cvlan-api cvlanctl" \
    'if [ ! -e /etc/cvlan/api.env ]; then echo "cvlan: to set up the controller, run: cvlan-api setup NAME. NAME is the DNS name or address at which machines reach it. If you have a backup, run cvlan-api restore first. For a stand-alone relay, run the commands that cvlanctl cluster relay add has printed" >&2; false; elif [ ! -e /var/lib/cvlan-api ]; then echo "cvlan: the settings in /etc/cvlan/api.env are ready; restore a backup first, or start a new controller with: systemctl enable --now cvlan-api" >&2; false; fi' \
    'rm -f /etc/cvlan/relay.env; [ ! -e /var/lib/cvlan-api ] || echo "cvlan-controller: kept /var/lib/cvlan-api, because it contains the cluster keys; to remove everything, delete it, /var/lib/cvlan-backups, /var/lib/cvlan-recovery.key, /etc/cvlan/backup-host.key, /etc/cvlan/api.env and /etc/systemd/system/cvlan-api.service.d" >&2' ""
  package cvlan-gateway "CVLAN gateway for phones and other devices without an agent" \
    "vrouterd.service" "vrouterd vrouterctl" \
    '[ -e /etc/cvlan/vrouter.env ] || echo "cvlan: the gateway needs settings in /etc/cvlan/vrouter.env; cvlanctl vrouter add NAME prints them" >&2' \
    'rm -rf /var/lib/cvlan-vrouter /var/lib/private/cvlan-vrouter /etc/cvlan/vrouter.env' ""
}

case $roles in
  machine) build_machine ;;
  servers) build_servers ;;
  *) echo "unknown role $roles: use machine or servers" >&2; exit 2 ;;
esac
