//! Authentication and key management: user sessions, certificates, and the keys of this member and
//! of the cluster.

pub mod acme;
pub mod address_guard;
pub mod auth;
pub mod ca;
pub mod cluster_keys;
pub mod identity;
pub mod key_files;
pub mod oidc;
pub mod pin;
pub mod public_address;
pub mod readmission;
pub mod refused_renewals;
pub mod relay_key;
pub mod tickets;
