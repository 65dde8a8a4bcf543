//! Roles, permissions, and the trust between cluster members.

pub mod access;
pub(crate) mod events;
pub(crate) mod forward_policy;
pub mod login_expiry;
pub(crate) mod role;
