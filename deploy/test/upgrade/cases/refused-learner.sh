# shellcheck shell=bash
# A learner whose certificate expired before the upgrade returns after one command. Both sides name that command.
# From: 0.5.0
# Entry: 0.6.0 Expired certificates
use_movable_clock
create_network
add_controller 2
stop controller-2
stop controller-1
pass_days 400

upgrade
refuses 'cvlanctl cluster readmit' cvlan-api --data-dir data-2 --cluster-listen 192.0.2.2:8445
# The leader waits ten minutes for an absent member.
has_raised_level() { pass_days 1; grep "raised the log's feature level" controller-1.log; }
eventually has_raised_level
eventually log_in_as_admin
prints 'controller member-2 is refused' cvlanctl status
cvlanctl cluster readmit member-2
start_controller 2
