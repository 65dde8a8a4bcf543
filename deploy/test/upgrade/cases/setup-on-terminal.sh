# shellcheck shell=bash
# `setup` asks nothing with a gateway flag, or without the gateway's package.
# From: 0.3.0
set_up() {
  systemctl stop cvlan-api
  rm -rf /etc/cvlan /var/lib/cvlan-api .config
  asks_nothing cvlan-api setup "$CONTROLLER" "$@"
}

mkdir -p /run/systemd/system
for release in "$FROM" new; do
  use "$release"
  touch has-gateway-package
  set_up --no-gateway
  cvlanctl cvlan get office
  rm has-gateway-package
  set_up
done

touch has-gateway-package
fails set_up
grep 'apps join this network' printed
