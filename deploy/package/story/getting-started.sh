# shellcheck shell=bash
# The first chapter of the story. It also does what the guide's prose asks for, and checks what that promises.

phone_reaches_only_web() { ! pings phone "$1" && reaches phone web; } # ADDRESS-OF-DB

chapter_getting_started() {
  local db_address change
  open_guide getting-started.md
  run_through ' setup '
  ! grep -q AGE-SECRET "${output:?}" || fail "an unattended setup printed the recovery key"
  install_agents web db
  on ctl 'mv /var/lib/cvlan-recovery.key /shared/recovery.key' || fail "there is no recovery key"

  run_through ' node create phone'
  import_file phone "${output:?}"
  await reaches phone web
  await reaches phone db
  db_address=$(await resolve phone db)

  run_through ' policy deny '
  await phone_reaches_only_web "$db_address"

  # The guide asks the reader to replace the number of its change.
  run_before ' history '
  change=$(on ctl 'cvlanctl history --search no-phone --columns seq' | grep -om 1 '^[0-9]\+') || fail "the history lacks the change"
  replace 22 "$change"
  run_through ' revert '
  await reaches phone db
  run_rest
  await type_command ctl 'sudo cvlan-api restore --check --from /var/lib/cvlan-backups --recovery-key recovery.key | grep "1 gateway key"'
}
