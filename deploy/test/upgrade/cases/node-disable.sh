# shellcheck shell=bash
# A repeated `node disable` succeeds, and one `node enable` suffices, with either version of cvlanctl.
# From: 0.3.0 0.4.0
disable_twice() { "$@" node disable laptop; "$@" node disable laptop; holds '.status == "disabled"' node get laptop; }
enable_once() { "$@" node enable laptop; holds '.status == "active"' node get laptop; }

create_network
add_device laptop
add_device spare
disable_twice cvlanctl
enable_once cvlanctl
disable_twice cvlanctl
cvlanctl node disable spare

upgrade
holds '.status == "disabled"' node get laptop
disable_twice cvlanctl
enable_once cvlanctl
disable_twice released cvlanctl

raise_level
disable_twice cvlanctl
enable_once cvlanctl
disable_twice released cvlanctl
enable_once released cvlanctl
cvlanctl node enable spare
holds '.status == "active"' node get spare
