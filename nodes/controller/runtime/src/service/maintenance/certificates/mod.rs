//! Certificate authorities, and the certificates of nodes and of the web UI.

pub mod acme;
pub(crate) mod acme_client;
pub mod ca;
pub mod node;
pub mod readmission;
pub mod restored_ca;
pub mod step_ca;
