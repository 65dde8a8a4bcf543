//! Roles, permissions, and the trust between cluster members.

pub mod access;
pub(crate) mod events;
pub(crate) mod forward_policy;
pub mod login_expiry;
mod permission;
pub(crate) mod role;
pub mod role_description;
pub mod scope;
