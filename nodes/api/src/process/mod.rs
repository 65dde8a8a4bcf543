//! The controller process: its settings, startup and shutdown.

pub mod config;
pub mod config_error;
pub mod jobs;
pub mod outside_ca;
pub mod reach;
pub mod start;
pub mod start_error;
