//! Secret files in a backup directory: a tar archive, encrypted to the recovery key in the age format.

use age::x25519::{Identity, Recipient};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The entries of a controller's bundle.
pub const KEYS_DIR: &str = "keys";
pub const SETTINGS_FILE: &str = "settings.yaml";
pub const VOTERS_FILE: &str = "voters.keys";

/// The content of files, by their relative paths.
#[derive(Default, PartialEq, Eq)]
pub struct SecretBundle(BTreeMap<PathBuf, Vec<u8>>);

impl SecretBundle {
    /// Reads files that a running program may be changing. Two equal reads show that they belong together.
    pub fn read_stable(read: impl Fn() -> io::Result<Self>) -> io::Result<Self> {
        const ATTEMPTS_MAX: usize = 10;
        for _ in 0..ATTEMPTS_MAX {
            let first = read()?;
            if first == read()? {
                return Ok(first);
            }
        }
        Err(io::Error::other("the keys changed during each attempt to read them"))
    }

    pub fn add(&mut self, name: impl Into<PathBuf>, content: impl Into<Vec<u8>>) {
        self.0.insert(name.into(), content.into());
    }

    /// Adds the file at `path`, if there is one.
    pub fn add_file(&mut self, name: impl Into<PathBuf>, path: &Path) -> io::Result<()> {
        match std::fs::read(path) {
            Ok(content) => self.add(name, content),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::IsADirectory
                ) => {}
            Err(error) => return Err(io::Error::other(format!("{}: {error}", path.display()))),
        }
        Ok(())
    }

    /// Detects a change of the files or the recipient. The ciphertext cannot, because it differs each time.
    pub fn digest(&self, recipient: &Recipient) -> io::Result<String> {
        Ok(short_digest(&[self.archive()?, recipient.to_string().into_bytes()].concat()))
    }

    pub fn encrypt(&self, recipient: &Recipient) -> io::Result<Vec<u8>> {
        age::encrypt(recipient, &self.archive()?).map_err(io::Error::other)
    }

    fn archive(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, content) in &self.0 {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o600);
            header.set_size(content.len() as u64);
            header.set_uid(0);
            header.set_gid(0);
            archive.append_data(&mut header, name, content.as_slice())?;
        }
        archive.into_inner()
    }
}

pub fn short_digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes)).chars().take(16).collect()
}

/// Decrypts a bundle into the directory `to`.
pub fn unpack(file: &Path, key: &Identity, to: &Path) -> io::Result<()> {
    let archive = age::decrypt(key, &std::fs::read(file)?).map_err(|error| match error {
        age::DecryptError::NoMatchingKeys => {
            io::Error::other("it is encrypted to another recovery key")
        }
        error => io::Error::other(format!("the file is damaged: {error}")),
    })?;
    tar::Archive::new(archive.as_slice()).unpack(to)
}
