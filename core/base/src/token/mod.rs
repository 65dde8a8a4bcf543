//! The formats of the tokens with which machines, vrouters and cluster members join.

mod key_proof;
pub mod member;
pub mod registration;
pub mod vrouter;
