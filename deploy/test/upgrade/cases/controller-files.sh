# shellcheck shell=bash
# The service stays root until its user can write the directory that api.env names.
# From: 0.2.0-level-7
# Entry: 0.2.0 Controllers with your own files in `api.env`
drop_in=/etc/systemd/system/cvlan-api.service.d/10-user.conf
mkdir -p /run/systemd/system
mkdir -m 700 /var/lib/audit
cvlan-api setup "$CONTROLLER"
echo CVLAN_SINK=file:/var/lib/audit/events >>/etc/cvlan/api.env
systemctl restart cvlan-api
eventually grep office /var/lib/audit/events

use new
refuses 'cannot write /var/lib/audit' cvlan-api service-user
fails test -e $drop_in
chown -R cvlan-api: /var/lib/audit
cvlan-api service-user
grep -x User=cvlan-api $drop_in
