#!/usr/bin/env bash
# Adds packages to a signed apt and rpm repository of static files: deploy/package/repo.sh REPOSITORY [PACKAGE…]
# REPO_KEY is a file with a private OpenPGP key. REPO_URL is the address at which clients find the directory REPOSITORY.
# Earlier versions stay. Without packages, the script only checks its settings.
set -euo pipefail
repository=$(realpath -m "$1")
shift
umask 022
fail() { echo "$*" >&2; exit 2; }

work=$(mktemp -d)
# The imported key stays in memory.
GNUPGHOME=$(mktemp -d -p /dev/shm)
export GNUPGHOME
trap 'gpgconf --kill gpg-agent; rm -rf "$work" "$GNUPGHOME"' EXIT
printf '%s\n' batch quiet yes 'pinentry-mode error' 'digest-algo SHA512' >"$GNUPGHOME/gpg.conf"

fingerprints() { gpg --with-colons "$@" | awk -F: '$1 == "pub" || $1 == "sec" { primary = 1 } $1 == "fpr" && primary { print $10; primary = 0 }'; }

check_settings() {
  local published
  [[ ${REPO_URL-} =~ ^(https?://[^/[:space:]]|file:///)[^[:space:]]*$ ]] ||
    fail "REPO_URL=${REPO_URL-}: give the address at which you will serve the repository, such as https://packages.example.net/cvlan"
  url=${REPO_URL%/}
  [[ -f ${REPO_KEY-} && -r $REPO_KEY ]] || fail "REPO_KEY=${REPO_KEY-}: cannot read this file"
  gpg --import "$REPO_KEY" 2>/dev/null || true
  fingerprint=$(fingerprints --list-secret-keys)
  [[ $fingerprint =~ ^[0-9A-F]+$ ]] ||
    fail "REPO_KEY must contain one private OpenPGP key; create one with: deploy/package/new-key.sh repo repo.asc"
  gpg --sign --output /dev/null </dev/null || fail "REPO_KEY cannot sign; export a key that has not expired, without a passphrase"
  [ -e "$repository/cvlan.asc" ] || return 0
  published=$(fingerprints --show-keys "$repository/cvlan.asc")
  [ "$published" = "$fingerprint" ] ||
    fail "The repository's clients trust the key $published, but REPO_KEY is $fingerprint. Use that key, or move dist/repo away to start again."
}

destination() { # PACKAGE
  case $1 in
    *.deb) echo "$repository/apt/pool/main/${1##*/}" ;;
    *.rpm) echo "$repository/rpm/packages/${1##*/}" ;;
    *) fail "$1 is neither a .deb nor an .rpm file" ;;
  esac
}

# The header of an .rpm file covers its payload, but not its signature.
digest() { # PACKAGE
  case $1 in *.rpm) rpm -qp --nosignature --qf '%{SHA256HEADER}' "$1" ;; *) sha256sum <"$1" ;; esac
}

# Clients and caches assume that a published file never changes.
check_package() { # PACKAGE
  local file new
  file=$(destination "$1")
  new=$(digest "$1")
  [ ! -e "$file" ] || [ "$new" = "$(digest "$file")" ] ||
    fail "The repository has another ${1##*/}. Build a new version, or delete that file if you have not published it."
}

add_package() { # PACKAGE
  local file copy=$work/${1##*/}
  file=$(destination "$1")
  [ ! -e "$file" ] || return 0
  install -m 644 "$1" "$copy"
  [[ $copy != *.rpm ]] || rpmsign --define "__gpg $(command -v gpg)" --define "_gpg_name $fingerprint" \
    --define '_gpg_digest_algo sha512' --addsign "$copy" >/dev/null 2>"$work/errors" || fail "cannot sign $1: $(<"$work/errors")"
  mv "$copy" "$file"
}

index_apt() (
  local suite=dists/stable arch archs
  cd "$repository/apt"
  # apt reports an error for an architecture without an index, so both have one, even if it is empty.
  archs=(amd64 arm64)
  for arch in "${archs[@]}"; do
    mkdir -p "$suite/main/binary-$arch"
    apt-ftparchive --arch "$arch" packages pool >"$suite/main/binary-$arch/Packages"
    gzip -9nkf "$suite/main/binary-$arch/Packages"
  done
  rm -f $suite/{Release,Release.gpg,InRelease}
  # With by-hash, a client that has the previous InRelease still finds its indexes during an upload.
  apt-ftparchive --option=APT::FTPArchive::{DoByHash=true,Release::{MD5,SHA1}=false} \
    --option=APT::FTPArchive::Release::{{Origin,Label}=CVLAN,{Suite,Codename}=stable,Components=main,"Architectures=${archs[*]}"} \
    release $suite >"$work/Release"
  mv "$work/Release" $suite
  gpg --clearsign --output $suite/InRelease $suite/Release
  gpg --armor --detach-sign --output $suite/Release.gpg $suite/Release
)

index_rpm() {
  createrepo_c --quiet --no-database --retain-old-md 2 "$repository/rpm"
  gpg --armor --detach-sign "$repository/rpm/repodata/repomd.xml"
}

# Clients keep a copy of the key. With a URL as gpgkey, `dnf -y` would accept any key that the server offers later.
write_client_files() {
  gpg --armor --export >"$repository/cvlan.asc"
  cat >"$repository/cvlan.sources" <<END
Types: deb
URIs: $url/apt
Suites: stable
Components: main
Signed-By:
$(sed 's/^$/./; s/^/ /' "$repository/cvlan.asc")
END
  cat >"$repository/cvlan.repo" <<END
[cvlan]
name=CVLAN
baseurl=$url/rpm
gpgkey=file:///etc/yum.repos.d/cvlan.asc
gpgcheck=1
repo_gpgcheck=1
END
}

check_settings
[ $# != 0 ] || exit 0
for package in "$@"; do check_package "$package"; done
mkdir -p "$repository"/{apt/pool/main,rpm/packages}
write_client_files
for package in "$@"; do add_package "$package"; done
index_apt
index_rpm
echo "Serve dist/repo at $url. Its key has the fingerprint $fingerprint."
