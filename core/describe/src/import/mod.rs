//! Reads the policy files of Tailscale and Headscale, for `cvlanctl` and for the controller.

mod address_set;
pub mod conversion;
pub mod hujson;
pub mod tailscale;
