#!/usr/bin/env bash
# Installs from the repositories of repo.sh with apt and dnf: deploy/package/test-repo.sh PACKAGES
# PACKAGES has the package `cvlan` in the versions 1.0 and 1.1. The clients run in an overlay of this host's files, and the
# web server on loopback. Both are in namespaces that end with the script. The caller is root.
set -euo pipefail
cd "$(dirname "$0")/../.."
. deploy/test/lib.sh
packages=$(realpath "$1")
if [ -z "${INSIDE-}" ]; then
  unshare --net --mount --pid --fork --mount-proc true || { skip "this host allows no namespaces, so the repositories were not tested"; exit 0; }
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  INSIDE=$work unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$packages"
  exit
fi
work=$INSIDE
root=$work/root
repository=$work/www/cvlan
export REPO_KEY=$work/repo.asc REPO_URL=http://127.0.0.1:8080/cvlan LC_ALL=C
proxies_unset

fail() { cat "$work/output" >&2; echo "repositories: $*" >&2; exit 1; }
client() { chroot "$root" env HOME=/root DEBIAN_FRONTEND=noninteractive "$@"; }
passes() { "$@" >"$work/output" 2>&1 || fail "failed: $*"; }
prints() { passes "${@:2}"; grep -qE "$1" "$work/output" || fail "expected /$1/ from: ${*:2}"; } # PATTERN COMMAND…
refuses() { # PATTERN COMMAND…
  if "${@:2}" >"$work/output" 2>&1; then fail "succeeded: ${*:2}"; fi
  grep -qE "$1" "$work/output" || fail "expected /$1/ from: ${*:2}"
}
publish() { deploy/package/repo.sh "$repository" "$@"; }
apt_get() { client apt-get -y "$@"; }
# Debian has no package from which dnf could read the release.
dnf() { client dnf -y --releasever 1 --refresh --setopt skip_if_unavailable=0 "$@"; }
deb_is() { prints "^$1\$" client dpkg-query -W -f "\${Version}" cvlan; }
rpm_is() { prints "^$1\$" client rpm -q --qf '%{VERSION}' cvlan; }
change_a_byte() { perl -e 'open F, "+<", $ARGV[0]; seek F, -9, 2; read F, $b, 1; seek F, -9, 2; print F ~$b' "$1"; }

empty_rpm() { # NAME ARCH [HEADER…]
  printf '%s\n' "Name: $1" 'Version: 1.0' 'Release: 1' 'Summary: empty' 'License: none' "${@:3}" %description %files >"$work/empty.spec"
  passes rpmbuild -bb --target "$2" "$work/empty.spec" --define "_topdir $work/rpm" --define "_rpmdir $work/stubs" \
    --define '_rpmfilename %{NAME}-%{VERSION}.%{ARCH}.rpm'
}
empty_deb() { # NAME ARCH [FIELD…]
  mkdir -p "$work/deb/DEBIAN"
  printf '%s\n' "Package: $1" 'Version: 1.0' "Architecture: $2" 'Maintainer: none' 'Description: empty' "${@:3}" >"$work/deb/DEBIAN/control"
  passes dpkg-deb -b "$work/deb" "$work/stubs/$1_1.0_$2.deb"
}

start_host() {
  local requirements end=$((SECONDS + WAIT_TIMEOUT))
  mkdir "$work"/{upper,overlay,root,stubs,www}
  mount -t overlay overlay -o "lowerdir=/,upperdir=$work/upper,workdir=$work/overlay" "$root"
  mount -t proc proc "$root/proc"
  mount --rbind /dev "$root/dev"
  rm -rf "$root"/etc/{apt,yum.repos.d} "$root"/var/lib/{apt,dpkg}
  mkdir -p "$root"/etc/{yum.repos.d,apt/{apt.conf,sources.list,preferences}.d} "$root"/var/lib/{apt/lists,dpkg}
  # Both databases start empty, because another stage may be changing the host's. One package stands for the system.
  mapfile -t requirements < <(rpm -qp --requires "$packages"/cvlan-1.0.*.rpm | grep -vE '^(rpmlib|config)\(' | sed 's/^/Provides: /')
  empty_rpm system noarch "${requirements[@]}"
  empty_deb system all 'Provides: libc6 (= 99), libgcc-s1'
  mv "$work"/stubs/system* "$root/tmp"
  passes client rpm -i --nosignature /tmp/system-1.0.noarch.rpm
  passes client dpkg -i /tmp/system_1.0_all.deb
  ip link set lo up
  python3 -m http.server --bind 127.0.0.1 --directory "$work/www" 8080 >"$work/requests" 2>&1 &
  until curl -fs http://127.0.0.1:8080 >/dev/null; do
    [ $SECONDS -lt $end ] || fail "the web server has not started: $(<"$work/requests")"
    sleep 0.1
  done
}

check_publisher() {
  REPO_URL='' refuses 'give the address' publish
  REPO_KEY=$repository/cvlan.asc refuses 'one private OpenPGP key' publish
  REPO_KEY=$work/other.asc refuses 'clients trust the key' publish
  mkdir "$work/changed"
  cp "$work"/stubs/*.deb "$work/changed/$(basename "$packages"/cvlan_1.0_*.deb)"
  cp "$work"/stubs/*.rpm "$work/changed/$(basename "$packages"/cvlan-1.0.*.rpm)"
  for package in "$work"/changed/*; do refuses 'has another' publish "$package"; done
  if grep -rl 'PRIVATE KEY BLOCK' "$repository"; then fail "the repository contains a private key"; fi
  passes gpg --homedir "$work" --output "$work/public.gpg" --dearmor "$repository/cvlan.asc"
  passes gpgv --keyring "$work/public.gpg" "$repository"/apt/dists/stable/Release{.gpg,}
}

check_first_installation() {
  passes client curl -fo /etc/apt/sources.list.d/cvlan.sources "$REPO_URL/cvlan.sources"
  passes apt_get update --error-on=any
  if grep '^[WN]:' "$work/output"; then fail "apt warns about the repository"; fi
  grep -q '/by-hash/.* 200 ' "$work/requests" || fail "apt has not used by-hash"
  passes apt_get install --no-install-recommends cvlan
  deb_is 1.0
  prints '^cvland ' client cvland --version
  prints "^Architecture: $other_deb" cat "$repository/apt/dists/stable/main/binary-$other_deb/Packages"

  passes client curl -f --output-dir /etc/yum.repos.d --remote-name-all "$REPO_URL"/cvlan.{repo,asc}
  passes dnf install cvlan
  rpm_is 1.0
  prints "^cvlan-0:1.0-1.$other_rpm" dnf --forcearch "$other_rpm" repoquery cvlan
}

# The settings are those of the manual.
check_exclusion() {
  sed -n '/^Package: cvlan$/,/^Pin-Priority:/p' docs/reference/packages.md >"$root/etc/apt/preferences.d/cvlan"
  grep -o 'excludepkgs=[a-z]*' docs/reference/packages.md >>"$root/etc/yum.repos.d/cvlan.repo"
  passes apt_get update --error-on=any
  passes apt_get upgrade
  deb_is 1.0
  passes dnf upgrade
  rpm_is 1.0
  rm "$root/etc/apt/preferences.d/cvlan"
  sed -i /^excludepkgs/d "$root/etc/yum.repos.d/cvlan.repo"
}

check_changed_packages() {
  local files=("$repository"/apt/pool/main/cvlan_1.1_*.deb "$repository"/rpm/packages/cvlan-1.1.*.rpm) file
  for file in "${files[@]}"; do change_a_byte "$file"; done
  refuses 'Hash Sum mismatch' apt_get upgrade
  refuses "checksum doesn't match" dnf upgrade
  deb_is 1.0
  rpm_is 1.0
  for file in "${files[@]}"; do change_a_byte "$file"; done
}

check_upgrade() {
  passes apt_get upgrade
  deb_is 1.1
  passes dnf upgrade
  rpm_is 1.1
  prints '\| +1\.0 \|' client apt-cache madison cvlan
  prints '^cvlan-0:1.0-1' dnf repoquery cvlan
}

# The clients keep their key, while the server changes.
check_other_key() {
  rm -r "$repository"
  empty_rpm foreign noarch
  REPO_KEY=$work/other.asc passes publish "$work"/stubs/*
  refuses 'NO_PUBKEY|Missing key' apt_get update --error-on=any
  passes dnf clean metadata
  refuses 'repomd.xml GPG signature verification error' dnf makecache

  # Here the index has the right signature, and only the package has the wrong one.
  rm "$repository/cvlan.asc"
  passes publish "$work"/stubs/*.deb
  refuses 'GPG check FAILED' dnf install foreign
}

other_deb=arm64 other_rpm=aarch64
[ "$(uname -m)" = x86_64 ] || other_deb=amd64 other_rpm=x86_64
start_host
empty_deb cvlan $other_deb
empty_rpm cvlan $other_rpm
for key in repo other; do passes deploy/package/new-key.sh repo "$work/$key.asc"; done

passes publish "$packages"/cvlan[_-]1.0[_.]*{deb,rpm} "$work"/stubs/*
check_publisher
check_first_installation
# Both clients compare the time of an index, in seconds, with that of their copy.
sleep 1
passes publish "$packages"/cvlan[_-]1.[01][_.]*{deb,rpm}
check_exclusion
check_changed_packages
check_upgrade
check_other_key
echo "repositories: passed"
