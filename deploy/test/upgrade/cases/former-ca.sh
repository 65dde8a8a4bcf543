# shellcheck shell=bash
# A CA that the release has replaced stays trusted until an administrator retires it.
# From: 0.5.0
# Entry: 0.6.0 A replaced CA
use_movable_clock
create_network
start_machine laptop
stop laptop-ctrl
cvlanctl cluster ca replace --yes --wait 1s || true
eventually holds '.waitingCount == 1' cluster ca status

stop controller-1
pass_days 400
upgrade
eventually log_in_as_admin
prints 'cluster ca retire' cvlanctl cluster status
refuses laptop cvlanctl cluster ca retire --yes
cvlanctl node delete laptop --yes
cvlanctl cluster ca retire --yes
