# shellcheck shell=bash
# An export has the same text after the upgrade. Only 0.5.0 wrote the description of an advertised route first.
# From: 0.4.0 0.5.0
create_network
start_machine nas
cli nas set --offer-routes 192.168.7.0/24
add_device printer --description 'first floor'
cvlanctl group create ops --description operators
cvlanctl route add 192.168.8.0/24 --via nas
cvlanctl policy allow node:nas node:printer tcp/631 --name print
eventually prints 192.168.7.0/24 cvlanctl route list
cvlanctl export --out before.yaml
if [ "$FROM" = 0.5.0 ]; then
  grep -F '{description: "", approved: false' before.yaml
  sed -i 's/{description: "", approved: false/{approved: false, description: ""/' before.yaml
fi

upgrade
cvlanctl export --out after.yaml
diff before.yaml after.yaml
