//! A copy of sshd's last valid configuration.
//!
//! The ordinary sshd keeps running after a bad edit, but the acceptor's cannot start. Until `cvland` has noticed the edit and
//! ended the redirect, this copy serves keys and passwords.

use super::files::{RUNTIME_DIRECTORY, create_directory, replace_file, run_command};
use super::sshd::{HOST_CONFIG, PROGRAM};
use anyhow::{Result, ensure};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};

pub(super) const FILE: &str = "/run/cvlan-ssh/sshd_config";
/// sshd's own limit for nested files.
const DEPTH_MAX: usize = 16;
/// Expands the arguments of `Include` as sshd does.
const EXPAND: &str =
    r#"cd /etc/ssh; LC_ALL=C; for file in $1; do [ ! -e "$file" ] || realpath -- "$file"; done"#;

pub(super) async fn save() -> Result<()> {
    create_directory(RUNTIME_DIRECTORY, 0o700)?;
    let copy = copy_file(HOST_CONFIG, 0).await?;
    run_command(PROGRAM, &["-t", "-f", &copy]).await?;
    replace_file(FILE, fs::read(copy)?)
}

/// Returns the path of the copy, which is named after its content. A `Match` block ends with its file, so the files stay apart.
async fn copy_file(path: &str, depth: usize) -> Result<String> {
    ensure!(depth < DEPTH_MAX, "{path} includes itself");
    let mut text = Vec::new();
    for line in fs::read(path)?.split_inclusive(|byte| *byte == b'\n') {
        let Some(patterns) = included_patterns(line) else {
            text.extend(line);
            continue;
        };
        for included in run_command("sh", &["-c", EXPAND, "sh", patterns]).await?.lines() {
            let copy = Box::pin(copy_file(included, depth + 1)).await?;
            text.extend(format!("Include {copy}\n").bytes());
        }
    }
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    let copy = format!("{FILE}-{:x}", hasher.finish());
    replace_file(&copy, text)?;
    Ok(copy)
}

/// A line with other syntax keeps referring to the original files.
fn included_patterns(line: &[u8]) -> Option<&str> {
    let (keyword, patterns) = str::from_utf8(line).ok()?.trim().split_once([' ', '\t'])?;
    let is_plain = !patterns.contains(['"', '\'', '\\', '~', '#', '=']);
    (keyword.eq_ignore_ascii_case("Include") && is_plain).then_some(patterns)
}
