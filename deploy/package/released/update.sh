#!/bin/sh
# Installs a newer package on this machine, and the old one again if the machine does not work with it. `cvlancli update`
# starts this as a service of its own, because the restart of cvlan-ctrl ends everything that cvlan-ctrl has started.
#
#   update NEW      the package that is to be installed; `installed` in the folder below is the running one
#   update          after a restart of the machine: goes on with a trial that was interrupted
# The file `asked` in the folder below has the last wish of a controller, and `failed` tells the controller why it was not
# granted. AGAIN=1 also tries a package that did not work before.
#
# The file `trial` names the step, so that each one can be interrupted:
#   installing ─► installed ─► kept ─────────► the file is removed
#        └────────────┴──────► back: REASON ─► the file is removed
set -u
export LC_ALL=C
folder=/var/lib/cvlan-update
trial=$folder/trial refused=$folder/refused witnesses=$folder/witnesses
# The machine has to be connected for so many seconds on end, within the longer time.
steady=10 patience=45
# Seconds in which a program answers or stops. A broken version may hang.
answer_max=8
# So many peers are pinged before the update. One of those that answer has to answer afterwards, too.
witnesses_max=5
# Seconds to wait for another package manager: before the update, and on the way back.
lock_wait=60 lock_wait_back=1800

say() { echo "$*"; }
is_debian() { [ "$(head -c 4 "$1")" = '!<ar' ]; }
hash_of() { sha256sum <"$1" | cut -d' ' -f1; }
# The name and the version of a package file; the same of the installed package, if its installation is complete.
label_of() {
  if is_debian "$1"; then dpkg-deb -W --showformat '${Package} ${Version}' "$1"; else rpm -qp --qf '%{NAME} %{VERSION}' "$1"; fi
} 2>/dev/null
label_installed() { # A FILE OF THE SAME KIND
  if is_debian "$1"; then
    dpkg-query -W -f '${Status}: ${Package} ${Version}' cvlan | sed -n 's/^[a-z]* ok \(installed\|triggers-[a-z]*\): //p'
  else
    rpm -q --qf '%{NAME} %{VERSION}' cvlan
  fi
} 2>/dev/null
is_installed() { [ -s "$1" ] && label=$(label_of "$1") && [ "$label" = "$(label_installed "$1")" ]; }
install_once() {
  if is_debian "$1"; then
    DEBIAN_FRONTEND=noninteractive timeout 60 dpkg --force-downgrade --force-confold -i "$1" >/dev/null
  else
    timeout 60 rpm -U --oldpackage --replacepkgs "$1"
  fi
}
# After a failure `error` has the reason. It is not kept in a file, because the disk may be full.
install_package() { # FILE SECONDS
  waited=0
  until said=$(install_once "$1" 2>&1); do
    error=$({ echo "$said" | grep -i -m 1 -A 1 error || echo "$said" | tail -1; } | tr -s '\n ' ' ')
    echo "$error" | grep -qwE 'lock|locked' && [ $waited -lt "$2" ] || return 1
    [ $waited -gt 0 ] || say "waiting for another package manager"
    sleep 2
    waited=$((waited + 2))
  done
}
# Makes the package of the running version from its files: apt and dpkg do not keep the one that they have installed.
repack() (
  tree=$folder/tree
  umask 022
  rm -rf "$tree" && mkdir -p "$tree/DEBIAN" && cd "$tree" || exit
  dpkg-query -L cvlan | sed -n 's|^/\([a-z]\)|\1|p' | tar -C / --no-recursion --ignore-failed-read -T - -cf - 2>/dev/null | tar -xpf - || exit
  dpkg-query -s cvlan | sed '/^Status:/d; /^Config-Version:/d; /^Conffiles:/d; /^ \//d' >DEBIAN/control
  for part in preinst postinst prerm postrm md5sums; do cp -p "$(dpkg-query --control-path cvlan $part)" DEBIAN/$part || exit; done
  find etc -type f -printf '/%p\n' >DEBIAN/conffiles
  dpkg-deb --root-owner-group -Zgzip -z1 -b . "$folder/repacked" >/dev/null && mv "$folder/repacked" "$folder/installed"
)

status() { timeout -s KILL $answer_max cvlan-ctrl status -o json 2>/dev/null; }
answers() { timeout -s KILL $answer_max cvlancli ping "$1" --count 1 >/dev/null 2>&1; }
# Prints what this machine lacks, if anything.
connection_fault() {
  case $(status) in
    *'"connected": true'*'"data_plane": "'[!\"]*) ;;
    *'"data_plane": null'*) echo "cvland did not run" ;;
    *) echo "the machine was not connected" ;;
  esac
}
peers_reached() { sed -n '/^      "node_id": /h; /^      "path": "\(direct\|relayed\)"/{ g; s/.*"\(.*\)",$/\1/p; }'; }
# The file is missing if the machine reaches no peer, and empty if no peer answers pings.
witnesses_find() {
  rm -f "$witnesses"
  for peer in $(status | peers_reached | head -n $witnesses_max); do
    if answers "$peer"; then echo "$peer"; fi >>"$witnesses"
  done
}
witness_answers() {
  [ -e "$witnesses" ] || return 0
  while read -r peer; do if answers "$peer"; then return 0; fi; done <"$witnesses"
  # Access rules or firewalls keep pings out. Then the tunnel's own handshakes count, with peers that are online.
  [ ! -s "$witnesses" ] && shown=$(status) || return 1
  [ -n "$(echo "$shown" | peers_reached)" ] || ! echo "$shown" | grep -q '"path": "unreached"'
}
# Waits until the machine has been connected for long enough, and reaches a peer. Otherwise `fault` has the reason.
works() {
  # The timer stands still while the machine sleeps, and a new time of day does not move it.
  sleep $patience >/dev/null 2>&1 9>&- &
  timer=$! since=0 fault="the machine was not connected for $steady seconds within $patience"
  while kill -0 $timer 2>/dev/null; do
    sleep 1
    since=$((since + 1)) lack=$(connection_fault)
    if [ -n "$lack" ]; then
      since=0 fault="$lack for $steady seconds within $patience"
    elif [ $since -ge $steady ]; then
      if witness_answers; then kill $timer 2>/dev/null; return 0; fi
      fault="the machines that answered before the update did not answer any more"
    fi
  done
  return 1
}

# cvlan-ctrl may write its database meanwhile. The copy is whole if the database is still the same afterwards.
state_copy() {
  for _ in 1 2 3 4 5 6 7 8 9 10; do
    rm -rf "$folder/state" && mkdir "$folder/state" && cp -a /var/lib/cvlan /var/lib/cvland "$folder/state" &&
      [ "$(database_hash "$folder/state")" = "$(database_hash /var/lib)" ] && return 0
    sleep 0.3
  done
  return 1
}
database_hash() { cat "$1/cvlan/state.db" "$1/cvlan/state.db-wal" 2>/dev/null | sha256sum; }
stop_units() { timeout $answer_max systemctl stop "$@" || { systemctl kill -s KILL "$@"; systemctl stop "$@"; }; }
# With this signal an exit stays in force, as in a restart. The package's own restart comes first.
cvland_end() {
  timeout $answer_max systemctl start cvland 2>/dev/null
  id=$(systemctl show --property MainPID --value cvland)
  [ "$id" = 0 ] || { kill -USR1 "$id" && timeout $answer_max tail --pid "$id" -s 0.02 -f /dev/null; }
  stop_units cvland cvlan-ctrl
}

# All that the step has written is on the disk before the file names the next one.
step_set() { sync -f "$folder" /usr /var/lib/cvlan; echo "$1" >"$trial.new" && sync "$trial.new" && mv "$trial.new" "$trial" && sync "$folder"; }
trial_end() {
  sync -f "$folder" /usr /var/lib/cvlan
  rm -f "$trial"
  sync "$folder"
  rm -rf "$trial.new" "$folder/new" "$folder/state" "$folder/download" "$folder/reserve" "$folder/tree" "$folder/repacked"
}
# Ends before anything has changed.
give_up() {
  trial_end
  say "$1"
  exit 2
}
# Says why the last wish of a controller was not granted.
tell() { printf '%s\n%s\n' "$(cat "$folder/asked" 2>/dev/null)" "$1" >"$folder/failed"; }

# The way back is not open now. The trial stays, with all that the next attempt needs.
stuck() {
  tell "$1; $0 or a restart of the machine tries again"
  systemctl --no-block start cvlan-ctrl
  tail -n +2 "$folder/failed"
  exit 1
}

go_back() { # REASON
  rm -f "$folder/reserve"
  say "going back to the old version: $1"
  step_set "back: $1"
  # The old cvlan-ctrl must not start with the state of the new one. Traffic goes on through cvland meanwhile.
  stop_units cvlan-ctrl
  install_package "$folder/installed" $lock_wait_back || stuck "$1; the old package cannot be installed: $error"
  cvland_end
  # The old version may not read what the newer one has written.
  rm -rf /var/lib/cvlan /var/lib/cvland
  cp -a "$folder/state/cvlan" "$folder/state/cvland" /var/lib || stuck "$1; the old state cannot be copied to /var/lib"
  hash=$(hash_of "$folder/new")
  tell "$1; the old version runs again"
  trial_end
  systemctl reset-failed cvland cvlan-ctrl 2>/dev/null
  systemctl --no-block restart cvland cvlan-ctrl
  # If the old version does not work either, the reason is the network or the controller, and a later trial may succeed.
  if ! works; then
    others=$(grep -svxF "$hash" "$refused")
    echo "$others" >"$refused"
    tell "the old version runs again, and does not work either: $fault; try again when it does"
  fi
  tail -n +2 "$folder/failed"
  exit 1
}

judge() {
  is_installed "$folder/new" || go_back "the new package is not installed any more"
  if ! works; then
    rm -f "$folder/reserve"
    hash_of "$folder/new" >>"$refused"
    go_back "$fault"
  fi
  rm -f "$folder/reserve"
  step_set kept
  keep
}
keep() {
  [ ! -e "$folder/new" ] || mv "$folder/new" "$folder/installed"
  rm -f "$folder/failed"
  trial_end
  say "updated: $(cvlan-ctrl --version)"
  exit 0
}

mkdir -p "$folder"
exec 9>"$folder/lock"
flock -n 9 || { say "another update of this machine is running; it ends within a few minutes"; exit 2; }

if [ -e "$trial" ]; then
  say "an earlier update was interrupted, and goes on first"
  step=$(cat "$trial")
  case $step in
    installed) (judge) ;;
    kept) (keep) ;;
    back:*) (go_back "${step#back: }") ;;
    *) (go_back "the installation was interrupted") ;;
  esac || exit
fi
[ $# -gt 0 ] || exit 0

new=$1
[ -e "$new" ] || give_up "$new is gone; run the command again"
wanted=$(label_of "$new") before=$(label_installed "$new")
[ "${wanted%% *}" = cvlan ] || give_up "$new is not the package cvlan, but ${wanted:-damaged}"
if [ -z "${AGAIN-}" ] && [ "$wanted" = "$before" ]; then
  is_installed "$folder/installed" || cp "$new" "$folder/installed"
  trial_end
  say "$wanted is installed already"
  exit 0
fi
if is_debian "$new" && [ "$(dpkg-query -W -f '${db:Status-Want}' cvlan)" = hold ]; then
  give_up "the package cvlan is held on this machine; \`apt-mark unhold cvlan\` lets it be updated"
fi
if [ -z "${AGAIN-}" ] && grep -sqxF "$(hash_of "$new")" "$refused"; then
  give_up "this version was tried before, and the machine did not work with it; delete $refused to try it again"
fi
[ -z "$(connection_fault)" ] || give_up "this machine is not connected now, so a trial would prove nothing; see \`cvlancli status\`"
is_installed "$folder/installed" || { is_debian "$new" && repack && is_installed "$folder/installed"; } ||
  give_up "there is no way back without the package of the running version, $before: copy it to $folder/installed"
witnesses_find
state_copy || give_up "the state of this machine cannot be copied to $folder; nothing has changed"
[ "$new" = "$folder/new" ] || cp "$new" "$folder/new" || give_up "the package cannot be copied to $folder; nothing has changed"
# The way back has room, also if the disk fills during the trial. Random bytes are not compressed.
head -c "$(($(wc -c <"$folder/installed") * 4))" /dev/urandom >"$folder/reserve" && step_set installing ||
  give_up "the disk has no room for the way back; nothing has changed"
say "$wanted takes the place of $before, on trial"
if ! install_package "$folder/new" $lock_wait; then
  # Another package manager runs, say, or the disk is full.
  [ "$(label_installed "$new")" != "$before" ] || give_up "the package cannot be installed, and nothing has changed: $error"
  go_back "the new package could not be installed: $error"
fi
step_set installed
judge
