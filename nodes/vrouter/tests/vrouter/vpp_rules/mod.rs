//! Access rules on a real VPP, with real packets. Needs what `site.rs` needs.

mod connections;
mod entrances;
mod faults;
mod flow;
mod lifecycle;
mod office;
mod stream;
mod supervision;
mod verdicts;
