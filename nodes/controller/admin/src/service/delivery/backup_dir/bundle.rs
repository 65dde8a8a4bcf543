//! Secret files in a backup directory: a tar archive, encrypted to the recovery key in the age format.

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

/// The entries of a controller's bundle.
pub const KEYS_DIR: &str = "keys";
pub const SETTINGS_FILE: &str = "settings.yaml";
pub const VOTERS_FILE: &str = "voters.keys";
/// The entry that authenticates all other entries.
const MAC_FILE: &str = "hmac";
pub const DIGEST_DIGITS: usize = 16;

/// The public half of a recovery key.
#[expect(deprecated, reason = "age prefers post-quantum keys, but stored recovery keys are X25519")]
pub type Recipient = age::x25519::Recipient;

/// The value of `--backup-recipient`: `PUBLIC:SECRET`, or only `PUBLIC`.
#[derive(Clone, PartialEq, Eq)]
pub struct BackupRecipient {
    pub public: Recipient,
    /// Authenticates the controller's bundles.
    pub secret: Option<String>,
}

impl BackupRecipient {
    pub fn text_of(key: &Identity) -> io::Result<String> {
        Ok(format!("{}:{}", key.to_public(), BundleAuthor::Controller.secret(key)?))
    }
}

impl FromStr for BackupRecipient {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (public, secret) = text.split_once(':').map_or((text, None), |(a, b)| (a, Some(b)));
        if secret.is_some_and(|it| hex::decode_to_slice(it, &mut [0; 32]).is_err()) {
            return Err("the secret is incomplete");
        }
        let public = public.to_ascii_lowercase().parse()?;
        Ok(Self { public, secret: secret.map(str::to_ascii_lowercase) })
    }
}

impl fmt::Debug for BackupRecipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.public)
    }
}

/// Each author has its own secret, so that a controller cannot forge the files that root installs.
#[derive(Clone, Copy)]
pub enum BundleAuthor {
    Controller,
    Root,
}

impl BundleAuthor {
    /// Derives the secret that authenticates this author's bundles. The secret decrypts nothing.
    pub fn secret(self, key: &Identity) -> io::Result<String> {
        let label = match self {
            Self::Controller => b"cvlan-backup-keys-v1",
            Self::Root => b"cvlan-backup-host-v1",
        };
        let mac = hmac(key.to_string().expose_secret().as_bytes(), label)?;
        Ok(hex::encode(mac.finalize().into_bytes()))
    }
}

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

    /// Encryption does not identify the writer, because the recipient is public.
    pub fn authenticate(&mut self, secret: &[u8]) -> io::Result<()> {
        let tag = hmac(secret, &self.archive()?)?.finalize().into_bytes();
        self.add(MAC_FILE, tag.to_vec());
        Ok(())
    }

    /// Removes the HMAC, and returns true if `author` has computed it.
    pub fn verify(&mut self, key: &Identity, author: BundleAuthor) -> io::Result<bool> {
        let tag = self.0.remove(Path::new(MAC_FILE)).unwrap_or_default();
        Ok(hmac(author.secret(key)?.as_bytes(), &self.archive()?)?.verify_slice(&tag).is_ok())
    }

    /// Accepts only regular files with relative paths, and ignores their owners and modes.
    pub fn decrypt(encrypted: &[u8], key: &Identity) -> io::Result<Self> {
        let archive = age::decrypt(key, encrypted).map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => {
                io::Error::other("it is encrypted to another recovery key")
            }
            error => io::Error::other(format!("the file is damaged: {error}")),
        })?;
        let mut bundle = Self::default();
        for entry in tar::Archive::new(archive.as_slice()).entries()? {
            let mut entry = entry?;
            let name = entry.path()?.into_owned();
            if !entry.header().entry_type().is_file() || !is_contained(&name) {
                return Err(io::Error::other(format!(
                    "its entry {name:?} is not a regular file with a relative path"
                )));
            }
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            bundle.add(name, content);
        }
        Ok(bundle)
    }

    /// Writes the files into the empty directory `to`.
    pub fn unpack(&self, to: &Path) -> io::Result<()> {
        for (name, content) in &self.0 {
            let path = to.join(name);
            std::fs::create_dir_all(path.parent().unwrap_or(to))?;
            let mut file =
                std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
            file.write_all(content)?;
        }
        Ok(())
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
    hex::encode(Sha256::digest(bytes)).chars().take(DIGEST_DIGITS).collect()
}

/// Returns true if the path cannot leave the directory to which it is joined.
pub fn is_contained(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_)))
}

fn hmac(secret: &[u8], message: &[u8]) -> io::Result<Hmac<Sha256>> {
    let mac = Hmac::<Sha256>::new_from_slice(secret)
        .map_err(|error| io::Error::other(error.to_string()))?;
    Ok(mac.chain_update(message))
}
