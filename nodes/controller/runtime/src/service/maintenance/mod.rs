//! Keeps the cluster running: certificates, the cluster key, disk space, status and warnings.

pub mod certificates;
pub mod disk;
pub mod tokens;
