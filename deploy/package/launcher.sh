#!/bin/sh
# /usr/lib/cvlan/update [PACKAGE]: finishes an interrupted update, then installs PACKAGE. The updater is part of cvlancli.
# An interrupted update belongs to the version that started it, because the installed version may be broken.
saved=/usr/lib/cvlan/updater
if [ -e /var/lib/cvlan-update/trial ]; then
  [ ! -x $saved/cvlancli ] || exec $saved/cvlancli update --run "$@"
  # The shell updater of version 0.2, which this package's preinst has saved.
  [ ! -x $saved/update ] || exec $saved/update "$@"
fi
exec /usr/bin/cvlancli update --run "$@"
