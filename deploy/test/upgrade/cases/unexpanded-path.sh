# shellcheck shell=bash
# A controller refuses a path with an unexpanded %h, unless an earlier version has created that directory.
# From: 0.1.0
# Entry: 0.2.0 Path settings
start_controller 1 --backup-dir %h/backups
eventually test -d %h/backups

use new
start_controller 1 --backup-dir %h/backups
stop controller-1
rm -r %h
refuses %h cvlan-api --data-dir data-1 --backup-dir %h/backups
