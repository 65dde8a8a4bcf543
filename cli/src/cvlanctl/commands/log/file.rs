//! Helpers shared by log exports and backups.

use crate::failure::Failure;
use crate::file::io;
use cvlan_core::log::export::NEWER;
use cvlan_core::log::note::Verifier;
use indicatif::{ProgressBar, ProgressStyle};
use std::fmt::Display;
use std::path::Path;

/// Reads the voters' keys from a file. Returns no keys if there is no file.
pub fn read_keys(path: Option<&Path>) -> Result<Vec<Verifier>, Failure> {
    let Some(path) = path else { return Ok(Vec::new()) };
    let text = std::fs::read_to_string(path).map_err(io(path))?;
    Verifier::parse_all(&text)
        .map_err(|e| Failure::new("key_invalid", format!("{}: {e}", path.display())))
}

/// Shown in place of the signers if no keys were given.
pub fn unknown_keys() -> String {
    "not checked: pass the voters' keys with --keys".to_owned()
}

/// The error for content that this version does not support. It does not mean that the file is
/// invalid.
pub fn newer_version_error(what: impl Display) -> Failure {
    Failure::new(NEWER, format!("created by a newer version: {what}"))
        .hint("update cvlanctl, then check the file again")
}

/// Creates a progress bar that counts events, drawn only on a terminal.
pub fn progress_bar() -> ProgressBar {
    let transfer_bar = ProgressBar::new(0);
    if let Ok(style) =
        ProgressStyle::with_template("{bar:30} {human_pos}/{human_len} events  {per_sec}  {eta}")
    {
        transfer_bar.set_style(style);
    }
    transfer_bar
}
