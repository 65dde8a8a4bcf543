# shellcheck shell=bash
# A machine and a vrouter that were refused stay refused until they are readmitted. Released agents then return from any absence.
# From: 0.4.0 0.5.0
# Entry: 0.6.0 Expired certificates
# Entry: 0.6.0 `cvlancli status`
outage() { # DAYS
  stop controller-1
  pass_days "$1"
  start_controller 1
  # This ends the retry delays of the released agents.
  pass_days 1
  eventually log_in_as_admin
}
restore_controller() {
  cvlanctl cluster backup --to saved.cvbackup
  stop controller-1
  mv data-1 former
  cvlan-api restore --from saved.cvbackup --keys former/keys --data-dir data-1
  rm -r former saved.cvbackup
  start_controller 1
  eventually log_in_as_admin
}
is_told_to_readmit() { "$@" status >shown || true; grep 'cvlanctl cluster readmit' shown; } # COMMAND…

use_movable_clock
create_network
start_machine laptop
start_machine lost
start_vrouter --join-token "$(cvlanctl vrouter add edge -o name)"
eventually vrouter_is_connected
outage 400
for log in laptop-ctrl lost-ctrl vrouter; do eventually grep 'cannot renew.*has expired' $log.log; done
start_machine web

upgrade
eventually is_connected web
eventually is_told_to_readmit cli laptop
eventually is_told_to_readmit vrouterctl --socket /run/vrouter.sock
cvlanctl cluster readmit laptop

# A restore keeps both the readmission and the refusals.
restore_controller
pass_days 1
eventually log_in_as_admin
eventually is_connected laptop
eventually prints 'vrouter edge is refused' cvlanctl status
cvlanctl cluster readmit edge

outage 400
for machine in laptop web; do eventually is_connected $machine; done
eventually vrouter_is_connected
start_machine lost
eventually is_told_to_readmit cli lost
eventually refuses '(refused)' cli lost status
prints 'cluster readmit' cvlanctl node refusals
eventually prints 'machine lost of acme is refused' cvlanctl status
cvlanctl node disable lost
cvlanctl status >shown 2>&1
fails grep 'is refused' shown
cvlanctl cluster readmit --all
eventually prints disabled cli lost status
cvlanctl node enable lost
eventually is_connected lost
