# shellcheck shell=bash
# On a new host, a drop-in chooses the backup directory, whether it was written before or after `setup`.
# From: 0.4.0
drop_in=/etc/systemd/system/cvlan-api.service.d/backup.conf
choose() { printf '[Service]\nEnvironment=CVLAN_BACKUP_DIR=%s\n' "$HOME/$1" >$drop_in; } # DIRECTORY
has_backup() { compgen -G "$1/*.cvbackup"; }

mkdir -p /run/systemd/system "$(dirname $drop_in)"
for release in "$FROM" new; do
  use "$release"
  systemctl stop cvlan-api
  rm -rf /etc/cvlan /var/lib/cvlan-api .config
  choose "before-$release"
  cvlan-api setup "$CONTROLLER"
  eventually has_backup "before-$release"
  choose "after-$release"
  systemctl restart cvlan-api
  eventually has_backup "after-$release"
  fails has_backup /var/lib/cvlan-backups
done

rm $drop_in
systemctl restart cvlan-api
eventually has_backup /var/lib/cvlan-backups
