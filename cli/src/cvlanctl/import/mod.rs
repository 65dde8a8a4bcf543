//! Readers of other programs' files: device lists, user lists, Tailscale policies and Headscale servers.

pub mod address_set;
pub mod csv_rows;
pub mod device_file;
pub mod headscale;
pub mod hujson;
pub mod tailscale;
pub mod user_file;
