//! Answers questions about access rules: explanations, reachability, tests, previews and warnings.
//!
//! Neither the state machine nor the network maps use these modules, so they cannot affect a replay or what agents enforce.
//! `deploy/tidy/tests/tidy/layers.rs` checks this.

mod affected;
pub mod app_limits;
mod background;
pub mod budget;
pub mod check;
mod class_set;
pub mod compare;
pub mod device_files;
mod differences;
pub mod dns_server;
pub mod enforcement;
pub mod explain;
pub mod future_nodes;
pub mod graph;
mod layers;
mod matrix;
mod memo;
mod owned_names;
mod pair_counter;
mod port_line;
pub mod preview;
pub mod proof;
pub mod reach;
mod regression;
mod response;
mod row;
pub mod separate;
pub mod ssh;
mod surplus;
mod sweep;
mod test_run;
pub mod unmatched;
pub mod warnings;

#[cfg(test)]
mod oracle;
