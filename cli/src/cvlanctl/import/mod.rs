//! Readers of other programs' files: device lists, user lists and Headscale servers.

pub mod csv_rows;
pub mod device_file;
pub mod headscale;
pub mod user_file;
