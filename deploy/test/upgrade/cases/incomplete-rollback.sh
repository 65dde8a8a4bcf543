# shellcheck shell=bash
# A rollback cannot restore a name that another node has taken. 0.4.0 reported success.
# From: 0.4.0
# Entry: 0.5.0 An incomplete rollback
rename_and_reuse() { # NAME
  add_device "$1"
  cvlanctl node update "$1" --name "$1-old" --confirm-within 30m
  add_device "$1"
}

create_network
rename_and_reuse web
cvlanctl change rollback
cvlanctl node get web-old

upgrade
rename_and_reuse db
refuses rollback_incomplete released cvlanctl change rollback
cvlanctl node get db-old
