# shellcheck shell=bash
# Without a controller, a container still reaches port 22 of a 0.4 server that no SSH rule names. Version 0.5.0 refused that.
# From: 0.4.0 0.5.0
connects() { on "$1" bash -c ": </dev/tcp/$2/22"; } # HOST ADDRESS
# After a restart, the source knows at once that it has no controller.
lose_controller() {
  stop controller-1
  start_machine ci
  eventually connects ci "$git"
  eventually connects ci "$db"
  eventually refuses refused connects container "$db"
}

create_network
start_machine ci
use 0.4.0
for server in git db; do
  start_machine $server
  start "$server-sshd" ip netns exec $server python3 -m http.server 22
done
use "$FROM"
git=$(address_of git)
db=$(address_of db)
add_subnet ci container 172.29.0
on ci nft 'table ip nat { chain out { type nat hook postrouting priority 100; iifname "to-container" masquerade; }; }'
eventually connects container "$db"
cvlanctl policy ssh allow node:ci node:db deploy
eventually refuses refused connects container "$db"
lose_controller
case $FROM in
  0.4.0) connects container "$git" ;;
  0.5.0) refuses refused connects container "$git" ;;
esac

stop ci-ctrl
upgrade
start_machine ci
# The source receives this node after all earlier changes.
add_device marker
eventually prints marker cli ci peers
lose_controller
connects container "$git"
