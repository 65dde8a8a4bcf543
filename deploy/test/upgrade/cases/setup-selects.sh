# shellcheck shell=bash
# On a terminal, `setup` guesses no CVLAN. A missing or mistyped name fails where `setup` asks questions, and warns in a script.
# From: 0.4.0
on_terminal() { script -qec "cvlan-api setup $CONTROLLER $*" /dev/null; }

mkdir -p /run/systemd/system
cvlan-api setup "$CONTROLLER" --cvlan corp
cvlanctl cvlan create lab
touch has-gateway-package
for release in "$FROM" new; do
  use "$release"
  systemctl restart cvlan-api
  refuses '--cvlan is required' on_terminal
  # A change of the first password removes this file.
  mv /var/lib/cvlan-api/keys/bootstrap .
  refuses 'crop does not exist' on_terminal --cvlan crop
  mv bootstrap /var/lib/cvlan-api/keys
done

prints 'warning: --cvlan is required' on_terminal --no-gateway
holds '[.items[].name] | sort == ["corp", "lab"]' cvlan list
