//! Tests of gateways: the switch, real WireGuard devices around a hub, and the whole program.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod apps;
mod backup_dns;
mod controller;
mod devices;
mod dns;
mod dns_split;
mod dns_tcp;
mod flows;
mod hub;
mod phones;
mod printing;
mod probe;
mod process;
#[path = "../../../vpp/tests/real/mod.rs"]
mod real;
mod real_vpp;
mod restore;
mod site;
mod switch;
mod takeover;
mod vpp;
mod vpp_rules;

use cvlan_testkit::namespaces;
