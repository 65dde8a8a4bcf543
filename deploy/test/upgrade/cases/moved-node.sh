# shellcheck shell=bash
# A script still moves a node out of a deny by address, and gets a warning that names the rule.
# From: 0.3.0 0.4.0
create_network --ipv4 10.20.0.0/24
add_device one
add_device two
cvlanctl policy deny 10.20.0.0/28 any all --name guests
cvlanctl node update one --address 10.20.0.101

upgrade
prints 'rule guests' cvlanctl node update two --address 10.20.0.102
