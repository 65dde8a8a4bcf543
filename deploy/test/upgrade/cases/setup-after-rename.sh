# shellcheck shell=bash
# A playbook repeats `setup` on an established cluster whose networks have other names.
# From: 0.3.0
playbook() {
  cvlan-api setup "$CONTROLLER" --cvlan office
  cvlan-api setup "$CONTROLLER" --tenant former
  cvlan-api setup "$CONTROLLER"
  holds '[.items[].name] | sort == ["corp", "lab"]' cvlan list
  holds '[.items[].slug] == ["main"]' tenant list
}

mkdir -p /run/systemd/system
cvlan-api setup "$CONTROLLER" --cvlan office
# A change of the first password removes this file.
rm /var/lib/cvlan-api/keys/bootstrap
cvlanctl cvlan rename office corp
cvlanctl cvlan create lab
playbook

use new
systemctl restart cvlan-api
playbook
prints 'warning: office does not exist' cvlan-api setup "$CONTROLLER" --cvlan office
