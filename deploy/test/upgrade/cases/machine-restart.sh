# shellcheck shell=bash
# Machines reach each other before, during and after their upgrade.
# From: 0.1.0 0.2.0 0.3.0 0.4.0
# Entry: 0.2.0 Machines
create_network
start_machine web
start_machine db
db=$(address_of db)
eventually reaches web "$db"

upgrade
start_agent web
eventually cli web status
eventually reaches web "$db"
for machine in web db; do
  start_machine $machine
  eventually reaches web "$db"
done
