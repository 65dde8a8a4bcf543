# shellcheck shell=bash
# One `rsync -a` copy follows the backup directory through a seeded sequence of mishaps, before and after the upgrade.
# After each, the copy restores the newest events, keys and settings. It may refuse only with the text in
# `may_refuse`, and one of the listed choices must then restore them.
# From: 0.6.0
RANDOM=$SEED
use_movable_clock
CVLAN_BACKUP_RECIPIENT=$(cvlan-api recovery-key key --no-service)
export CVLAN_BACKUP_RECIPIENT CVLAN_BACKUP_DIR=$HOME/backups CVLAN_BACKUP_EVENTS_EVERY=1 CVLAN_HISTORY_DAYS=100
create_network
steps=0 skew=0 may_refuse='' edits_first='' is_upgraded=''

restart() { start_controller 1; eventually log_in_as_admin; }
change() { cvlanctl tenant create "t$((++steps))"; }
is_saved() { holds '.backup | .state == "continuous" and (.missingEvents // "0") == "0"' status; }
set_skew() { pass_days $(($1 - skew)); skew=$1; } # DAYS
copy() { eventually is_saved; stop controller-1; rsync -a --exclude '.*' backups/ copy/; }
restore() { "$RELEASES/new/cvlan-api" restore --from copy --recovery-key key "$@"; }
# The new host has the right time.
restore_on_time() { LD_PRELOAD=/run/clock/clock.so restore "$@"; }
events() { "$RELEASES/new/cvlan-api" log events --data-dir "$1"; }

restores_newest() { # [FLAG…]
  local count
  rm -rf restored
  restore_on_time --data-dir restored "$@" >report 2>&1 || return
  count=$(sed -n 's/^last event *\([0-9]*\).*/\1/p' report)
  events restored >restored.events
  events data-1 >own.events
  grep -q "t$steps\b" restored.events && cmp <(head -n "$count" restored.events) <(head -n "$count" own.events) &&
    cmp restored/keys/cluster data-1/keys/cluster && grep -q "history.days: $CVLAN_HISTORY_DAYS$" restored/settings.yaml
}
choose_history() {
  local choice choices
  mapfile -t choices < <(grep -oP -- '--history \K\w+' refusal)
  for choice in "${choices[@]}"; do restores_newest --history "$choice" && return; done
  return 1
}
# Moves the first of the listed bundles away, until the directory itself has it.
choose_bundle() {
  local first
  cp -a copy whole
  while first=$(grep -oP 'is current: \S*/copy/\K\S+' refusal) && [ ! -e "backups/$first" ]; do
    rm "copy/$first"
    restore_on_time --check --data-dir unused >refusal 2>&1 || true
  done
  restores_newest --accept-loss
  rm -r copy
  mv whole copy
}

check_copy() {
  local wrong=$skew
  copy
  set_skew 0
  if restore_on_time --check --data-dir unused >refusal 2>&1; then
    restores_newest || fail "the copy restores outdated files: $(cat report)"
  else
    [ -n "$may_refuse" ] || fail "$(cat refusal)"
    grep "$may_refuse" refusal || fail "$(cat refusal)"
    refuses "$may_refuse" restore_on_time --data-dir unused
    if [ -n "$is_upgraded" ]; then choose_history; else choose_bundle; fi
  fi
  set_skew "$wrong"
  restart
}

rotation() { cvlanctl cluster key replace --yes; eventually log_in_as_admin; change; }
new_disk() { stop controller-1; rm -r backups data-1/backup-marker; ((CVLAN_HISTORY_DAYS++)); restart; change; }
revert() { # [DAYS by which the clock is off before the revert] [and after it]
  local days=$CVLAN_HISTORY_DAYS
  # The bundles of 0.6 do not show to which history they belong.
  [ -n "$is_upgraded" ] || may_refuse='nothing proves'
  # This event shows that the newest keys are from before the snapshot.
  change
  eventually is_saved
  stop controller-1
  mkdir snapshot
  cp -a data-1 backups snapshot
  set_skew "${1:-0}"
  [ -n "$edits_first" ] || { restart; change; }
  ((CVLAN_HISTORY_DAYS++))
  restart
  rotation
  for _ in 1 2 3; do change; done
  copy
  rm -r data-1 backups
  mv snapshot/* .
  rmdir snapshot
  set_skew "${2:-0}"
  CVLAN_HISTORY_DAYS=$days
  restart
  change
}
new_epoch() {
  copy
  rm -r data-1
  cvlan-api restore --from backups --recovery-key key --data-dir data-1
  restart
  change
}

run_shuffled() { # STEP…
  local rest=("$@") index
  while [ ${#rest[@]} != 0 ]; do
    index=$((RANDOM % ${#rest[@]}))
    echo "step: ${rest[index]}"
    ${rest[index]}
    check_copy
    rest=("${rest[@]:0:index}" "${rest[@]:index+1}")
  done
}

restart
run_shuffled rotation new_disk revert
edits_first=1
run_shuffled revert
[ -n "$(find backups -name '*.marker')" ]
use new
is_upgraded=1 may_refuse=''
restart
eventually is_saved
[ -z "$(find backups -name '*.marker')" ]
run_shuffled rotation new_disk revert new_epoch

# The first day's certificates stay valid if a later clock is behind.
pass_days 2
restart
may_refuse='several histories'
run_shuffled 'revert 1 0' 'revert 0 -1'

# Three controllers share the directory. The leader fails, and is removed before a key rotation.
failover() {
  local choice
  for number in 2 3; do add_controller $number; done
  eventually holds '[.items[] | select(.voter)] | length == 3' cluster status
  copy
  eventually log_in_as_admin https://192.0.2.2:8443 --ca-pin "$(ca_pin)"
  eventually holds 'any(.items[]; .role == "leader" and .id != "1")' cluster status
  cvlanctl cluster remove 1 --yes
  rotation
  eventually is_saved
  rsync -a --exclude '.*' backups/ copy/
  refuses 'several controllers' restore_on_time --check --data-dir unused
  fails grep 'member 1,' printed
  choice=$(grep -om 1 -- '--from [^ ]*' printed | sed -n '1s/--from //p')
  cvlan-api restore --from "$choice" --recovery-key key --data-dir from-m2
  prints "t$steps" events from-m2
}
stop controller-1
rm -rf data-1 backups copy .config controller-1.log
set_skew 0
create_network
failover
