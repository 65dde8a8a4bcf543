//! The setting `CVLAN_NAMES`, which both daemons read.

/// How programs of this machine resolve the names of the CVLAN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum NamesMode {
    /// cvland answers DNS queries, and the hosts file is the fallback
    #[default]
    Auto,
    /// Only the hosts file: no short names, wildcards or split DNS, and no names in containers
    Hosts,
    /// Name resolution is left unchanged
    None,
}
