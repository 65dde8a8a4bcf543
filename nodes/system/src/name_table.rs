//! Host names that all programs on this machine can resolve.

use std::io;
use std::net::IpAddr;

pub use crate::platform::{
    NameBlock, entries, is_block_line, is_dns_name, is_hosts_name, record_section,
    system_hosts_file,
};

/// One device's names in a hosts file that is shared with other programs. Every operating system
/// has such a file, in the format of hosts(5).
pub trait NameTable {
    /// Replaces the names with the result of `lines`, which receives the rest of the file; an empty
    /// result removes them. Also removes other devices' blocks for which `is_old` returns true.
    fn set_exclusive(
        &self,
        lines: impl Fn(&[u8]) -> Vec<String>,
        is_old: impl Fn(&str, &[u8]) -> bool,
    ) -> io::Result<()>;

    /// Removes the names, if there are any.
    fn remove(&self) -> io::Result<()>;
}

/// A name in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameEntry {
    /// In lower case.
    pub name: String,
    /// The name's address; `None` if it cannot be parsed.
    pub address: Option<IpAddr>,
    /// The name is in a CVLAN block written by [`NameTable`].
    pub in_block: bool,
}
