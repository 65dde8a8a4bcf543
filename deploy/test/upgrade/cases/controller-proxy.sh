# shellcheck shell=bash
# A controller sends its events to the proxy of its environment, unless NO_PROXY lists the sink.
# From: 0.2.0-level-7
# Entry: 0.2.0 Controllers with a proxy in their environment
# Both servers only log the requests.
start sink python3 -m http.server --bind "$CONTROLLER" 9000
start proxy python3 -m http.server --bind 127.0.0.1 3128
run_controller() {
  stop controller-1
  : >sink.log
  start controller-1 env {HTTP,HTTPS}_PROXY=http://127.0.0.1:3128 "$@" cvlan-api --data-dir data-1 --sink "http://$CONTROLLER:9000/audit"
}

run_controller
eventually grep POST sink.log

use new
run_controller
eventually grep "$CONTROLLER:9000" proxy.log
run_controller NO_PROXY="$CONTROLLER"
eventually grep POST sink.log
