//! `cvlanctl export`, `plan` and `apply`: a tenant's settings as YAML files.

mod drift;
mod entry;
pub mod export;
mod extension;
mod files;
pub mod plan;
mod plan_file;
