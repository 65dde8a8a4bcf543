//! Keeps the cluster running: certificates, the cluster key, disk space, status and warnings.

pub mod certificates;
pub mod cluster_key;
pub mod disk;
pub mod stats;
pub mod system;
pub mod warnings;
