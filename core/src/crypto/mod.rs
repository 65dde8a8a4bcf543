//! Keys, certificate authorities, signed tokens and sealed secrets.

pub mod ca;
pub mod cluster_key;
pub(crate) mod join_token;
pub(crate) mod key_proof;
pub mod public_key;
pub mod seal;
