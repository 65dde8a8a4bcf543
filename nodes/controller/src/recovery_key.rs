//! The file with a recovery key, in the format of `age-keygen`.

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use anyhow::{Context, bail};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

const PREFIX: &str = "AGE-SECRET-KEY-1";
const FILE_BYTES_MAX: u64 = 64 << 10;

#[expect(deprecated, reason = "age prefers post-quantum keys, but backups are encrypted to X25519")]
pub fn generate() -> Identity {
    Identity::generate()
}

pub fn read(path: &Path) -> anyhow::Result<Identity> {
    check_path(path)?;
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(Into::into).and_then(|_| parse(&bytes)).with_context(|| path.display().to_string())
}

/// Returns the key in this file. It creates the key if the file does not exist.
pub fn read_or_create(path: &Path) -> anyhow::Result<Identity> {
    check_path(path)?;
    if path.exists() {
        return read(path);
    }
    let key = generate();
    let write = || -> std::io::Result<()> {
        let path = std::path::absolute(path)?;
        let dir = path.parent().unwrap_or(&path);
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        writeln!(file, "# CVLAN recovery key\n# public key: {}", key.to_public())?;
        writeln!(file, "{}", key.to_string().expose_secret())?;
        file.as_file().sync_all()?;
        file.persist_noclobber(&path)?;
        File::open(dir)?.sync_all()
    };
    write().with_context(|| format!("cannot write the recovery key to {}", path.display()))?;
    Ok(key)
}

/// Keeps a key that was typed in place of its file out of messages and file names.
fn check_path(path: &Path) -> anyhow::Result<()> {
    if path.to_string_lossy().contains(PREFIX) {
        bail!("put the recovery key into a file, and pass that file's name");
    }
    Ok(())
}

/// Finds the key in any surrounding text. That is safe, because the key has a checksum.
fn parse(bytes: &[u8]) -> anyhow::Result<Identity> {
    // Without its zero bytes, the key in a UTF-16 file is ASCII.
    let text = String::from_utf8_lossy(bytes).replace('\0', "").to_ascii_uppercase();
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let keys: BTreeSet<&str> = words.filter(|word| word.starts_with(PREFIX)).collect();
    match keys.first() {
        None => bail!("the file has no recovery key, which starts with {PREFIX}"),
        Some(_) if keys.len() > 1 => {
            bail!("the file has several keys; keep only one of them in it")
        }
        Some(key) => key.parse().ok().context(
            "the recovery key is incomplete or mistyped; it has 74 characters, on one line",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_or_refused() {
        let identity = generate();
        let key = identity.to_string().expose_secret().to_owned();
        let other = generate().to_string();
        for (text, refusal) in [
            (format!("\u{feff}{key}\r\n"), None),
            (format!("# note\n key: \"{}\"", key.to_lowercase()), None),
            (key.chars().flat_map(|c| [c, '\0']).collect(), None),
            (key.chars().take(73).collect(), Some("mistyped")),
            (identity.to_public().to_string(), Some("no recovery key")),
            (format!("{key}\n{}", other.expose_secret()), Some("several keys")),
        ] {
            let parsed = parse(text.as_bytes()).map(|key| key.to_public());
            match refusal {
                None => assert_eq!(parsed.unwrap(), identity.to_public()),
                Some(part) => assert!(parsed.unwrap_err().to_string().contains(part), "{part}"),
            }
        }
    }
}
