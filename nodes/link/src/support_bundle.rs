//! Support bundles: archives of diagnostic text files.
//!
//! Programs omit secrets from their own output. [`without_secrets`] redacts those in other text,
//! such as the journal; every file passes through it.

use flate2::Compression;
use flate2::write::GzEncoder;
use regex_lite::Regex;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

/// Patterns that match secrets, with their replacements.
const SECRETS: [(&str, &str); 7] = [
    (
        r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\z)",
        "(private key)",
    ),
    // Tokens and API keys.
    (r"\b(cv[jkmr]_)[A-Za-z0-9_=-]{8,}", "$1…"),
    // The credentials that a new controller prints at its first start.
    (r"(superadmin +\S+ +)\S+", "$1…"),
    // Session tokens.
    (r"\beyJ[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]*", "…"),
    (r"(?i)\b(bearer|basic) [A-Za-z0-9+/=_.-]{16,}", "$1 …"),
    // User and password in a URL.
    (r"(://)[^/\s]*@", "$1…@"),
    // password=…, "secret": "…", PresharedKey = …; an unquoted value extends to the end of the
    // line.
    (
        r#"(?i)((?:password|secret|private[ _-]?key|pre-?shared[ _-]?key)["']?\s*[=:]\s*)(?:"(?:[^"\\]|\\.)*"|[^"\s][^\n]*)"#,
        "$1…",
    ),
];

static PATTERNS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    // A test checks that all patterns compile.
    SECRETS
        .iter()
        .filter_map(|(pattern, replacement)| Some((Regex::new(pattern).ok()?, *replacement)))
        .collect()
});

/// Replaces tokens, passwords and keys with `…`.
pub fn without_secrets(text: &str) -> String {
    PATTERNS.iter().fold(text.to_owned(), |text, (pattern, replacement)| {
        pattern.replace_all(&text, *replacement).into_owned()
    })
}

/// The privacy notice that users see before they share an archive.
pub const PRIVACY_NOTICE: &str = "The bundle contains names and addresses of machines, networks and users. Passwords, tokens \
     and keys were removed. Review it before you share it.";

/// An archive under construction.
#[derive(Debug)]
pub struct SupportBundle {
    dir: String,
    time_s: u64,
    files: Vec<(String, String)>,
}

impl SupportBundle {
    /// Creates a bundle with only a README. `about` names the program and its version.
    pub fn new(about: &str) -> Self {
        let time_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let about = format!("CVLAN support bundle of {about}\n\n{PRIVACY_NOTICE}\n");
        let dir = format!("cvlan-support-{time_s}");
        Self { dir, time_s, files: vec![("README.txt".to_owned(), about)] }
    }

    /// Adds a text file, with secrets redacted.
    pub fn add(&mut self, name: &str, text: &str) {
        self.files.push((name.to_owned(), without_secrets(text)));
    }

    /// Writes a new file that only its owner may read. Returns its path: `to`, or a generated name
    /// in the current directory.
    pub fn write(&self, to: Option<&Path>) -> io::Result<PathBuf> {
        let path = to.map_or_else(|| format!("{}.tar.gz", self.dir).into(), Path::to_owned);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        self.pack(file).inspect_err(|_| drop(std::fs::remove_file(&path)))?;
        Ok(path)
    }

    fn pack(&self, file: File) -> io::Result<()> {
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        for (name, text) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(self.time_s);
            archive.append_data(&mut header, format!("{}/{name}", self.dir), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_removed_and_the_rest_stays() {
        assert_eq!(PATTERNS.len(), SECRETS.len(), "a pattern is wrong");
        let pem = "a\n-----BEGIN PRIVATE KEY-----\nMIGH\nAgEA\n-----END PRIVATE KEY-----\nb";
        for (text, wanted) in [
            (pem, "a\n(private key)\nb"),
            ("-----BEGIN EC PRIVATE KEY-----\nMIGH", "(private key)"),
            ("token cvj_AAAAAAAAAAAA-b_c, cvk_0123456789", "token cvj_…, cvk_…"),
            ("eyJhbGci.eyJzdWIi.c2ln x", "… x"),
            ("Authorization: Bearer abcdefghijklm123=", "Authorization: Bearer …"),
            ("via http://ann:p@ss:w@10.0.0.1:3128/x", "via http://…@10.0.0.1:3128/x"),
            ("CVLAN_PASSWORD=two words", "CVLAN_PASSWORD=…"),
            (r#"{"password": "two \" words", "a": 1}"#, r#"{"password": …, "a": 1}"#),
            ("PresharedKey = c2VjcmV0", "PresharedKey = …"),
            ("  superadmin     admin  Xk3-f9", "  superadmin     admin  …"),
        ] {
            assert_eq!(without_secrets(text), wanted);
        }
        for plain in [
            "https://m1.example:8443, ann@example.net",
            "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----",
            "tls-key: /etc/cvlan/page.key",
            "wgPublicKey: c2VjcmV0",
        ] {
            assert_eq!(without_secrets(plain), plain);
        }
    }

    #[test]
    fn archive_is_a_new_file_readable_only_by_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.tar.gz");
        let mut bundle = SupportBundle::new("a test");
        bundle.add("a/b.txt", "cvj_AAAAAAAAAAAA");
        assert_eq!(bundle.write(Some(&path)).unwrap(), path);
        let archive = std::fs::File::open(&path).unwrap();
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(archive.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(archive));
        let texts: Vec<_> = archive
            .entries()
            .unwrap()
            .map(|entry| io::read_to_string(entry.unwrap()).unwrap())
            .collect();
        assert_eq!(texts.len(), 2);
        assert!(texts[0].contains(PRIVACY_NOTICE) && texts[1] == "cvj_…", "{texts:?}");
        assert_eq!(bundle.write(Some(&path)).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    }
}
