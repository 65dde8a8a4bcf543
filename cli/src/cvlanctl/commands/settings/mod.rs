//! `cvlanctl export`, `plan` and `apply`: a tenant's settings as YAML files.

pub mod drift;
mod entry;
pub mod export;
pub mod extension;
mod files;
pub mod plan;
mod plan_file;
