# shellcheck shell=bash
# The releases that the upgrade campaign runs, and the archives of their programs. The current directory is the repository's root.

declare -A COMMITS=([0.1.0]=1da2614 [0.2.0-level-7]=6d95298 [0.2.0]=aa684d7 [0.3.0]=2ed55e4 [0.4.0]=4187915 [0.5.0]=7d9a386 [0.6.0]=5b6b942 [0.7.0]=c3b5c1e)
ARCHIVES=$(realpath -m "${CVLAN_RELEASES:-${CARGO_TARGET_DIR:-target}/releases}")

all_releases() { printf '%s\n' "${!COMMITS[@]}" | sort -V; }
commit_of() { # RELEASE
  [[ $1 && ${COMMITS[$1]-} ]] || { echo "There is no release \"$1\". Choose from: $(all_releases | xargs)" >&2; return 2; }
  git rev-parse -q --verify "${COMMITS[$1]}^{commit}" ||
    { echo "This clone lacks commit ${COMMITS[$1]} of $1. In a shallow clone, run: git fetch --unshallow" >&2; return 2; }
}
archive_of() { echo "$ARCHIVES/programs-${COMMITS[$1]}.tar.zst"; } # RELEASE
