//! Roles, permissions, and the trust between cluster members.

pub mod access;
pub(crate) mod forward_policy;
pub(crate) mod role;
