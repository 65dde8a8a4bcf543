//! Keys, certificate authorities and sealed secrets.

pub mod ca;
pub mod cluster_key;
pub mod noise_key;
pub mod public_key;
pub mod readmission;
pub mod seal;
