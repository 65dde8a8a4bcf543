# shellcheck shell=bash
# An upgraded machine and vrouter refuse the released controller that a restore has replaced. Their state survives a rollback.
# Of two restores of one backup they follow the later one, and `reclaim` overrides a wrong clock.
# From: 0.6.0
use_movable_clock
follows() { cli web status -o json | jq -e --arg epoch "$1" '.connected and (.checkpoint | startswith($epoch))'; } # EPOCH
epoch() { jq -r .epoch data-1/keys/identity; }
start_agents() { start_machine web; start_vrouter; }

create_network
start_machine web
start_vrouter --join-token "$(cvlanctl vrouter add edge -o name)"
eventually vrouter_is_connected
cvlanctl gateway set edge
eventually holds '.state == "online"' node get gateway
lost=$(epoch)
cvlanctl cluster backup --to saved.cvbackup
stop controller-1
mv data-1 lost

use new
start_agents
cvlan-api restore --from saved.cvbackup --keys lost/keys --data-dir data-1
start_controller 1
eventually follows "$(epoch)"
eventually prints "$(epoch)" vrouterctl --socket /run/vrouter.sock status -o json
use "$FROM"
start_agents
eventually follows "$(epoch)"
eventually vrouter_is_connected

stop controller-1
mv data-1 restored
mv lost data-1
stop web-ctrl
stop vrouter
start_controller 1
use new
start_agents
eventually prints "cvlan-api reclaim $lost" cli web status
eventually grep "gateway list: .*cvlan-api reclaim $lost" vrouter.log
fails follows "$lost"

CVLAN_FORCE_NEW_CLUSTER=$lost start_controller 1
[ "$(epoch)" != "$lost" ]
eventually follows "$(epoch)"
eventually vrouter_is_connected

switch_to() { # DIRECTORY
  stop controller-1
  rm data-1
  ln -s "$1" data-1
  start_controller 1
}
both_follow() {
  eventually follows "$(epoch)"
  eventually prints "$(epoch)" vrouterctl --socket /run/vrouter.sock status -o json
}
both_refuse() {
  eventually prints "cvlan-api reclaim $(epoch)@" vrouterctl_status
  eventually prints "cvlan-api reclaim $(epoch)@" cli web status
  fails follows "$(epoch)"
}
vrouterctl_status() { vrouterctl --socket /run/vrouter.sock status || true; }

eventually log_in_as_admin
cvlanctl cluster backup --to twice.cvbackup
stop controller-1
mv data-1 original
ln -s original data-1
shift_clock 9 3600
for name in unseen first second; do cvlan-api restore --from twice.cvbackup --keys original/keys --data-dir $name; done
WALL_CLOCK=9 cvlan-api restore --from twice.cvbackup --keys original/keys --data-dir ahead
for name in first second; do switch_to $name; both_follow; done
switch_to unseen
both_refuse
switch_to second
both_follow

switch_to ahead
both_follow
switch_to second
both_refuse
CVLAN_FORCE_NEW_CLUSTER=$(grep -om 1 "$(epoch)@[0-9]*" printed | head -n 1) start_controller 1
both_follow
switch_to ahead
both_refuse
