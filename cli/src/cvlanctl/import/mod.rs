//! Readers of other programs' files: device lists, and policies of Tailscale and Headscale.

pub mod address_set;
pub mod device_file;
pub mod hujson;
pub mod tailscale;
