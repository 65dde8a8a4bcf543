# shellcheck shell=bash
# After 13 months off, a controller gets certificates from step-ca for a released machine and vrouter.
# From: 0.5.0
# Entry: 0.6.0 Expired certificates
use_movable_clock
# step-ca ignores the movable clock, so the case starts in the past.
pass_days -400
use new
create_network
use "$FROM"
start_machine laptop
start_vrouter --join-token "$(cvlanctl vrouter add edge -o name)"
eventually vrouter_is_connected
for name in laptop-ctrl laptop-cvland vrouter controller-1; do stop $name; done
pass_days 400

start_step_ca
upgrade
use "$FROM"
start_machine laptop
start_vrouter
eventually is_connected laptop
eventually vrouter_is_connected
[ "$(grep -c issuer=issuing step-ca.log)" -ge 2 ]
