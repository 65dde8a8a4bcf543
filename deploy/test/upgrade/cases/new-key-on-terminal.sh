# shellcheck shell=bash
# `node config --new-key` asks nothing for a user's device. Scripts for 0.4 pass --yes.
# From: 0.3.0 0.4.0
flags=(--new-key)
[ "$FROM" = 0.3.0 ] || flags+=(--yes)

create_network
start_machine web
cvlanctl user create ann --role basic --password-stdin <<<correct-horse-battery
add_device phone
cvlanctl node update phone --owner ann
asks_nothing cvlanctl node config phone "${flags[@]}"

upgrade
asks_nothing cvlanctl node config phone "${flags[@]}"
grep 'phone belongs to ann' printed
