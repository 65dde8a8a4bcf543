# shellcheck shell=bash
# Members of both versions elect each other, send each other snapshots, and lose no acknowledged write.
# From: 0.7.0
leads() { holds "any(.items[]; .role == \"leader\" and .name == \"member-$1\")" cluster status; } # NUMBER
has_three_voters() { holds '[.items[] | select(.voter)] | length == 3' cluster status; }
transfer_to() { eventually cvlanctl cluster transfer "member-$1"; eventually leads "$1"; } # NUMBER
crash() { kill -KILL "${pids[controller-$1]}"; wait "${pids[controller-$1]}" || true; pids[controller-$1]=; } # NUMBER

write_groups() {
  local number
  for number in {1..3000}; do
    if released cvlanctl group create "group-$number"; then echo "group-$number" >>acknowledged; fi
    sleep 0.2
  done
}
has_writes() { [ "$(wc -l <acknowledged)" -ge "$1" ]; } # COUNT
writes_continue() { eventually has_writes $(($(wc -l <acknowledged) + 3)); }

# A controller takes a snapshot after 64 MiB of log.
write_until_snapshot() {
  local number tags=("--add-tag=$(printf 'a%.0s' {1..58})-"{10..41})
  for number in {1..100}; do add_device "ballast-$number"; done
  for number in {1..1000}; do
    ! compgen -G 'data-1/snapshots/*.snap' || return 0
    cvlanctl node update ballast-{1..100} --yes "${tags[@]}"
    cvlanctl node update ballast-{1..100} --yes "${tags[@]/add/remove}"
  done >/dev/null
  fail "no snapshot"
}

# A member backfills its history only after it has received a snapshot.
replace_by_snapshot() { # NAME NUMBER NEW-NUMBER RELEASE
  eventually cvlanctl cluster remove "$1" --yes
  crash "$2"
  use "$4"
  add_controller "$3"
  eventually has_three_voters
  eventually grep 'history backfill complete' "controller-$3.log"
  writes_continue
}

# The winner needs the vote of a member that has missed writes, and so cannot win itself.
elect() { # WINNER VOTER VOTER-RELEASE LEADER LEADER-RELEASE
  transfer_to "$4"
  crash "$2"
  writes_continue
  crash "$4"
  use "$3"
  start_controller "$2"
  eventually leads "$1"
  writes_continue
  use "$5"
  start_controller "$4"
}

create_network
for number in 2 3; do add_controller $number; done
eventually has_three_voters

# A leader sends a snapshot only for entries that it has purged, which takes a million entries. A member that starts
# with a snapshot ahead of its log purges at once.
stop controller-2
write_until_snapshot
mkdir -p data-2/snapshots
cp data-1/snapshots/*.snap data-2/snapshots
start_controller 2

: >acknowledged
start writer write_groups
transfer_to 2
replace_by_snapshot member-3 3 4 new
transfer_to 4
replace_by_snapshot founder 1 5 "$FROM"

elect 4 5 "$FROM" 2 "$FROM"
elect 2 4 new 5 "$FROM"

stop writer
for number in 2 4 5; do
  transfer_to $number
  CONTROLLER=192.0.2.$number
  log_in_as_admin "https://$CONTROLLER:8443" --ca-pin "$(ca_pin)"
  cvlanctl -t acme group list -o name >groups
  fails grep -vxFf groups acknowledged
  cvlanctl log verify
done
echo "$(wc -l <acknowledged) acknowledged writes are on every member"
