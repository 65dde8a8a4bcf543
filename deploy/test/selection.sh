# shellcheck shell=bash
# The rules of `make changed`. Paths are relative to the repository's root, which is the current directory.

# Prints the name of the innermost crate that contains a path, or nothing. The path may have been deleted.
find_crate() { # PATH
  local directory=$1
  while [[ $directory = */* ]]; do
    directory=${directory%/*}
    # A fuzzing crate is outside the workspace.
    if [[ -e $directory/Cargo.toml && $directory != */fuzz ]]; then
      sed -n '0,/^name = "\(.*\)"$/s//\1/p' "$directory/Cargo.toml"
      return
    fi
  done
}

# Prints what a changed file selects. Each line is `stage NAME`, `campaign NAME` or `tests FILTERSET`.
select_for_file() { # PATH
  case $1 in
    docs/* | *.md) select_for_manual "$1" ;;
    # Rust tests and Make targets use these too.
    ui/package*.json | ui/e2e/provider.mjs) select_everything ;;
    ui/e2e/*.soak.mjs) echo 'campaign browser' ;;
    ui/*) printf 'stage %s\n' vitest browser ;;
    deploy/*) select_for_deploy "$1" ;;
    */Cargo.toml | proto/cvlan/*) select_everything ;;
    *) select_for_crate "$1" ;;
  esac
  select_readers "$1"
}

select_everything() { printf '%s\n' 'stage default' 'tests all()'; }

select_for_manual() { # PATH
  echo 'tests binary_id(=cvlan-controller::reference)'
  case $1 in
    docs/automation.md) echo 'stage recipes' ;;
    docs/getting-started.md) echo 'stage packages' ;;
    docs/apps.md | docs/certificates.md | docs/https.md | docs/ranges.md | docs/routes.md | docs/sso.md) echo 'campaign story' ;;
    docs/openapi.json) echo 'stage contract' ;;
    docs/terraform.md | docs/reference/terraform-resources.md) echo 'campaign terraform' ;;
  esac
}

select_for_deploy() { # PATH
  case ${1#deploy/} in
    monitoring/*) echo 'stage manifests' ;;
    container/*) printf '%s\n' 'stage manifests' 'campaign builder' 'campaign kubernetes' ;;
    package/* | systemd/* | release.sh) printf '%s\n' 'stage packages' 'campaign packages' 'campaign fleet' ;;
    contract/*) echo 'stage contract' ;;
    recipes/*) echo 'stage recipes' ;;
    terraform/*) echo 'campaign terraform' ;;
    test/resolvers/*) echo 'stage resolvers' ;;
    test/upgrade/lib.sh | test/upgrade/runner.sh | test/upgrade/clock.c | test/upgrade/*.py) printf 'campaign %s\n' upgrade years conditions providers ;;
    test/conditions/*) echo 'campaign conditions' ;;
    test/providers/*) echo 'campaign providers' ;;
    test/audit.sh) echo 'campaign audit' ;;
    test/years/*) echo 'campaign years' ;;
    test/upgrade/*) echo 'campaign upgrade' ;;
    test/changed.sh | test/selection*.sh) echo 'stage selection' ;;
    tidy/tests/*) echo 'tests package(=cvlan-tidy)' ;;
    demo.sh) echo 'stage demo' ;;
    *) select_everything ;;
  esac
  [ "$1" != deploy/package/machine.sh ] || echo 'stage browser'
}

select_for_crate() { # PATH
  local crate
  crate=$(find_crate "$1")
  [ -n "$crate" ] || { select_everything; return; }
  printf '%s\n' "tests rdeps(=$crate)" 'stage demo'

  # Cargo does not know which tests start a program, or include a module by its path.
  case $1 in
    core/operations/* | nodes/controller/admin/src/http/admin/handlers.rs) echo 'campaign contract' ;;&
    nodes/controller/admin/src/service/status/* | nodes/vpp/examples/fake.rs) echo 'campaign conditions' ;;&
    nodes/controller/admin/src/service/resources/oidc/*) echo 'campaign providers' ;;&
    nodes/client/src/update/*) printf '%s\n' 'stage packages' 'campaign packages' 'campaign fleet' ;;&
    nodes/client/src/cvland/dns/* | nodes/dns/* | */resolved.rs) echo 'campaign resolvers' ;;&
    cli/src/* | nodes/vrouter/src/*) echo 'tests binary_id(=cvlan-controller::reference)' ;;
    core/* | projections/* | raft/* | nodes/controller/src/* | nodes/controller/*/src/*) printf 'tests package(=%s)\n' cvlan-cli cvlan-client cvlan-vrouter ;;&
    nodes/client/src/*) printf 'tests package(=%s)\n' cvlan-controller cvlan-cli cvlan-vrouter ;;
    raft/* | simulation/lab/*) printf 'stage %s\n' cuts torture ;;
    simulation/tests/soak.rs | simulation/tests/corpus/*) echo 'campaign simulation' ;;
  esac
}

# Selects the Rust modules that name the file by a relative path, as `include_str!` does.
select_readers() { # PATH
  local reader
  local filter
  while read -r reader; do
    filter="package(=$(find_crate "$reader"))"
    # The name of a test does not contain the root file of its program.
    if [[ ! $reader =~ /(main|lib|mod|build|tests/[^/]*)\.rs$ ]]; then
      filter+=" & test($(basename "$reader" .rs)::)"
    fi
    echo "tests $filter"
  done < <(git grep --no-color --untracked -lF "../$1\"" -- '*.rs')
}
