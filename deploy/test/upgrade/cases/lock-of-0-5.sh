# shellcheck shell=bash
# A lock file with only IPv4, and with one host of a subnet, admits the same packets. Its check fails, and the other hosts' route goes.
# From: 0.5.0
# Entry: 0.6.0 Locked machines
mkdir -p /etc/cvlan-lock /etc/netns/db/cvlan-lock
create_network --ipv6 auto
start_machine nas
start_machine db
add_subnet nas backup 192.168.7
cvlanctl route add 192.168.7.0/24 --via nas
printf 'self %s\n%s 192.168.7.2\n' "$(address_of db)" "$(cli nas lock line | cut -d' ' -f1-3)" >/etc/netns/db/cvlan-lock/lock
check_access() { eventually reaches nas "$(address_of db)" && eventually reaches db 192.168.7.2; }
eventually cli db lock check
check_access
routes_into db cvlan0 192.168.7.3

upgrade
eventually prints 'does not report whether' cvlanctl why nas db
start_machine db
check_access
fails routes_into db cvlan0 192.168.7.3
eventually refuses disagree cli db lock check
eventually prints 'only over IPv4' cvlanctl why nas db

use "$FROM"
start_machine db
check_access
