//! The connection to the controller: contexts, requests, and lookups of resources.

pub mod client;
pub mod context_store;
pub mod environment;
pub mod older_controller;
pub mod parsed;
pub mod past;
pub mod path;
pub mod resource;
pub mod rollback_timer;
pub mod sso;
pub mod target;
pub mod tls;
