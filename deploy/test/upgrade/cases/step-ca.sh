# shellcheck shell=bash
# `status` warns of a provisioner that may sign for SSH, and machines still enrol.
# From: 0.2.0-level-7
# Entry: 0.2.0 With step-ca
create_network
start_step_ca
start_controller 1
start_machine web
grep -q issuer=issuing step-ca.log

upgrade
eventually prints 'update cvlan --ssh=false' cvlanctl status
start_machine db
