# shellcheck shell=bash
# A healthy company has no lasting alarm during a week with sleeping laptops, reboots, a leaver and the upgrade. A dead server is one.
# From: 0.7.0
use_movable_clock
export CVLAN_BACKUP_DIR=$HOME/backups
create_network --ipv4 10.64.0.0/24
for host in db router owned unowned; do start_machine $host; done
add_subnet router files 10.5.3
cvlanctl route add 10.5.3.0/24 --via router
cvlanctl name add postgres --to db
add_user ann basic
cvlanctl node update owned --owner ann
add_device phone

is_all_right() { holds '.report.verdict == "ok"' status; }
stays_all_right() {
  eventually log_in_as_admin
  eventually is_all_right
  sleep 2
  eventually is_all_right
}
next_day() { pass_days 1; eventually is_connected db; eventually is_connected router; }

upgrade
stays_all_right
for host in db router owned unowned; do start_machine $host; done
stays_all_right

switch_off owned
switch_off unowned
next_day
stays_all_right

# Both laptops are at home, where the LAN has the office's range.
for host in owned unowned; do
  on $host ip link add home up type veth peer name home-router
  on $host ip link set home-router up
  on $host ip address add 10.5.3.77/24 dev home
  start_machine $host
done
next_day
eventually holds 'any(.report.items[]; .severity == "notice")' status
stays_all_right

switch_off db
is_all_right
start_machine db
next_day
stays_all_right

# The phone's file lacks the new route.
on router ip address add 10.5.4.1/24 dev to-files
cvlanctl route add 10.5.4.0/24 --via router
next_day
stays_all_right

start_controller 1
next_day
stays_all_right

cvlanctl user disable ann --reason left 2>warnings
fails grep 'has not reached' warnings
next_day
stays_all_right

switch_off db
eventually holds '.online == false' node get db
pass_days 1
eventually log_in_as_admin
eventually holds 'any(.report.items[]; .code == "server_down")' status
start_machine db
stays_all_right
