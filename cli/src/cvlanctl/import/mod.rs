//! Readers of other programs' files: device lists, user lists, and policies of Tailscale and Headscale.

pub mod address_set;
pub mod csv_rows;
pub mod device_file;
pub mod hujson;
pub mod tailscale;
pub mod user_file;
