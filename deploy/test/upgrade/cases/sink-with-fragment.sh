# shellcheck shell=bash
# A controller refuses a sink with a webhook's option, and starts without that fragment.
# From: 0.2.0-level-7
# Entry: 0.2.0 An `http(s)://` sink
sink=http://127.0.0.1:9000/audit
start_controller 1 --sink "$sink#type=node.created"
stop controller-1

use new
refuses webhook cvlan-api --data-dir data-1 --sink "$sink#type=node.created"
start_controller 1 --sink "$sink"
