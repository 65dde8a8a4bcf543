//! `cvlanctl export`, `plan` and `apply`: a tenant's settings as YAML files.

mod defaults;
mod entry;
pub mod export;
mod files;
pub mod plan;
mod plan_file;
