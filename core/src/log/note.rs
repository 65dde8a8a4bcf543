//! Signed notes and their tree heads, in the standard formats C2SP `signed-note` and
//! `tlog-checkpoint` (<https://c2sp.org/signed-note>, <https://c2sp.org/tlog-checkpoint>). Go
//! implements them in `golang.org/x/mod/sumdb/note`.
//!
//! ```text
//! cvlan/0123…ef                        origin: the log, one for each epoch
//! 4711                                 leaves
//! base64 of the root
//!
//! — cvlan/0123…ef/1 base64(key id ‖ signature)      one line per signing voter
//! ```
//! Key id: the first 4 bytes of SHA-256(name ‖ "\n" ‖ 0x01 ‖ Ed25519 public key). The signature
//! covers the text including its final newline, but not the empty line.

use super::merkle::Hash;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use sha2::{Digest, Sha256};
use std::fmt::{Display, Formatter};

/// Maximum size of a note in bytes, as in Go.
pub const NOTE_MAX: usize = 1 << 20;

/// Maximum number of signatures in a note, as in Go.
pub const SIGNATURES_MAX: usize = 100;

/// The algorithm identifier of Ed25519 in keys and key IDs.
const ALGORITHM: u8 = 1;

/// The prefix of a signature line.
const DASH: &str = "\u{2014} ";

/// Why a note or key cannot be parsed or verified.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoteError {
    #[error("not a valid signed note: {0}")]
    Malformed(&'static str),
    #[error("not a valid tree head: {0}")]
    NoTreeHead(&'static str),
    /// A known key's signature does not verify.
    #[error("the signature of {0} is invalid")]
    Signature(String),
    /// A key file is empty.
    #[error("the file contains no keys (`cvlanctl log keys -o name` prints them)")]
    NoKey,
    #[error(
        "{0:?} is not a valid verifier key; expected NAME+HASH+KEY, as printed by `cvlanctl log \
         keys`"
    )]
    Key(String),
}

/// A named public key, formatted as `NAME+HASH+KEY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verifier {
    name: String,
    key: VerifyingKey,
}

fn key_id(name: &str, key: &VerifyingKey) -> [u8; 4] {
    let hash = Sha256::new()
        .chain_update(name)
        .chain_update([b'\n', ALGORITHM])
        .chain_update(key.as_bytes())
        .finalize();
    let [a, b, c, d, ..]: [u8; 32] = hash.into();
    [a, b, c, d]
}

/// A name must be non-empty and contain neither whitespace nor a plus sign.
fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || c == '+')
}

impl Verifier {
    /// Returns `None` if the name is invalid or the key is not a point on the curve.
    pub fn new(name: &str, key: &[u8; 32]) -> Option<Self> {
        let key = VerifyingKey::from_bytes(key).ok()?;
        is_valid_name(name).then(|| Self { name: name.to_owned(), key })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn key(&self) -> &[u8; 32] {
        self.key.as_bytes()
    }

    /// Parses a file with one key per line. Ignores duplicates and lines that start with #.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, NoteError> {
        let mut all = Vec::new();
        for line in
            text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            let key = Self::parse(line)?;
            if !all.contains(&key) {
                all.push(key);
            }
        }
        if all.is_empty() { Err(NoteError::NoKey) } else { Ok(all) }
    }

    /// Parses `NAME+HASH+KEY`.
    pub fn parse(text: &str) -> Result<Self, NoteError> {
        let read = || {
            let (name, rest) = text.split_once('+')?;
            let (hash, key) = rest.split_once('+')?;
            let key = BASE64.decode(key).ok()?;
            let (algorithm, key) = key.split_first()?;
            let verifier = Self::new(name, key.try_into().ok()?)?;
            let id = hex::encode(key_id(name, &verifier.key));
            (*algorithm == ALGORITHM && id == hash).then_some(verifier)
        };
        read().ok_or_else(|| NoteError::Key(text.to_owned()))
    }
}

impl Display for Verifier {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let key = [&[ALGORITHM], self.key.as_bytes().as_slice()].concat();
        write!(
            f,
            "{}+{}+{}",
            self.name,
            hex::encode(key_id(&self.name, &self.key)),
            BASE64.encode(key)
        )
    }
}

/// A log's origin, size and Merkle root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeHead {
    /// Identifies the log; a single line.
    pub origin: String,
    /// Number of leaves.
    pub size: u64,
    pub root: Hash,
}

impl TreeHead {
    /// The text that is signed.
    pub fn text(&self) -> String {
        format!("{}\n{}\n{}\n", self.origin, self.size, BASE64.encode(self.root))
    }

    /// Parses a note's text. Additional lines (extensions) are ignored.
    pub fn parse(text: &str) -> Result<Self, NoteError> {
        let mut lines = text.lines();
        let mut line =
            |what| lines.next().filter(|line| !line.is_empty()).ok_or(NoteError::NoTreeHead(what));
        let (origin, size, root) = (line("no origin")?, line("no size")?, line("no root")?);
        // Accept only the canonical form: no sign and no leading zeros.
        let number = size.parse().ok().filter(|n: &u64| n.to_string() == size);
        let root = BASE64.decode(root).ok().and_then(|root| root.try_into().ok());
        let size = number.ok_or(NoteError::NoTreeHead("its size is not a number"))?;
        let root = root.ok_or(NoteError::NoTreeHead("its root is not 32 bytes in base64"))?;
        Ok(Self { origin: origin.to_owned(), size, root })
    }
}

/// A note's text and its unverified signatures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    text: String,
    signatures: Vec<SignatureLine>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct SignatureLine {
    name: String,
    id: [u8; 4],
    signature: Vec<u8>,
}

impl Note {
    /// Creates an unsigned note. The text must end with a newline.
    pub fn new(text: String) -> Self {
        Self { text, signatures: Vec::new() }
    }

    /// The signed text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Signs the note under this name, replacing any earlier signature by the same key.
    pub fn sign(&mut self, name: &str, key: &SigningKey) {
        let id = key_id(name, &key.verifying_key());
        let signature = key.sign(self.text.as_bytes()).to_bytes().to_vec();
        self.add(SignatureLine { name: name.to_owned(), id, signature });
    }

    fn add(&mut self, line: SignatureLine) {
        self.signatures.retain(|other| (&other.name, other.id) != (&line.name, line.id));
        self.signatures.push(line);
    }

    /// Merges the signatures of another note with the same text.
    pub fn merge(&mut self, other: &Self) {
        if self.text == other.text {
            other.signatures.iter().for_each(|line| self.add(line.clone()));
        }
    }

    /// Parses a note without verifying its signatures.
    pub fn parse(bytes: &[u8]) -> Result<Self, NoteError> {
        let malformed = NoteError::Malformed;
        if bytes.len() > NOTE_MAX {
            return Err(malformed("it is longer than 1 MiB"));
        }
        let note = std::str::from_utf8(bytes).map_err(|_| malformed("it is not valid UTF-8"))?;
        if note.contains(|c: char| c < ' ' && c != '\n') {
            return Err(malformed("it contains control characters"));
        }
        let (text, lines) =
            note.rsplit_once("\n\n").ok_or(malformed("no empty line before the signatures"))?;
        let lines = lines.strip_suffix('\n').ok_or(malformed("no newline at the end"))?;
        let signatures = lines.split('\n').map(SignatureLine::parse).collect::<Option<Vec<_>>>();
        let signatures = signatures.ok_or(malformed("malformed signature line"))?;
        if signatures.len() > SIGNATURES_MAX {
            return Err(malformed("more than 100 signatures"));
        }
        Ok(Self { text: format!("{text}\n"), signatures })
    }

    /// Returns the note with only this key's signature; `None` if that is missing or invalid.
    pub fn with_only_signer(&self, key: &Verifier) -> Option<Self> {
        let is_by_key =
            |line: &&SignatureLine| line.name == key.name && line.id == key_id(&key.name, &key.key);
        let signatures = self.signatures.iter().filter(is_by_key).cloned().collect();
        let own = Self { text: self.text.clone(), signatures };
        own.signers(std::slice::from_ref(key))
            .is_ok_and(|signers| !signers.is_empty())
            .then_some(own)
    }

    /// Returns the keys in `known` that signed the note. An invalid signature by a known key is
    /// always an error; signatures by unknown keys are ignored.
    pub fn signers<'v>(&self, known: &'v [Verifier]) -> Result<Vec<&'v Verifier>, NoteError> {
        let mut signers: Vec<&Verifier> = Vec::new();
        for line in &self.signatures {
            let is_signer =
                |v: &&Verifier| v.name == line.name && key_id(&v.name, &v.key) == line.id;
            let Some(verifier) = known.iter().find(is_signer) else { continue };
            let signature = Signature::from_slice(&line.signature);
            let is_valid = signature
                .is_ok_and(|s| verifier.key.verify_strict(self.text.as_bytes(), &s).is_ok());
            if !is_valid {
                return Err(NoteError::Signature(line.name.clone()));
            }
            if !signers.contains(&verifier) {
                signers.push(verifier);
            }
        }
        Ok(signers)
    }
}

impl Display for Note {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{}", self.text)?;
        self.signatures.iter().try_for_each(|line| {
            let bytes = [line.id.as_slice(), &line.signature].concat();
            writeln!(f, "{DASH}{} {}", line.name, BASE64.encode(bytes))
        })
    }
}

impl SignatureLine {
    fn parse(line: &str) -> Option<Self> {
        let (name, signature) = line.strip_prefix(DASH)?.split_once(' ')?;
        let bytes = BASE64.decode(signature).ok()?;
        let (id, signature) = bytes.split_first_chunk()?;
        let is_valid = is_valid_name(name) && !signature.is_empty();
        is_valid.then(|| Self { name: name.to_owned(), id: *id, signature: signature.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the documentation of Go's `note` package.
    const PETER: &str = "PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW";
    const PETERS: &str = "If you think cryptography is the answer to your problem,\n\
        then you don't know what your problem is.\n\
        \n\
        \u{2014} PeterNeumann x08go/ZJkuBS9UG/SffcvIAQxVBtiFupLLr8pAcElZInNIuGUgYN1FFYC2pZSNXgKvqfqdngotpRZb6KE6RyyBwJnAM=\n";

    fn key(n: u8) -> SigningKey {
        SigningKey::from_bytes(&[n; 32])
    }

    fn verifier(name: &str, n: u8) -> Verifier {
        Verifier::new(name, key(n).verifying_key().as_bytes()).unwrap()
    }

    fn head() -> TreeHead {
        TreeHead { origin: "cvlan/00ff".into(), size: 4711, root: [7; 32] }
    }

    #[test]
    fn go_example_note_parses_and_verifies() {
        let peter = Verifier::parse(PETER).unwrap();
        assert_eq!((peter.name(), peter.to_string()), ("PeterNeumann", PETER.to_owned()));
        let note = Note::parse(PETERS.as_bytes()).unwrap();
        assert_eq!(note.to_string(), PETERS);
        assert_eq!(note.signers(std::slice::from_ref(&peter)), Ok(vec![&peter]));
        let other = Note::parse(PETERS.replace("answer", "anseer").as_bytes()).unwrap();
        assert_eq!(other.signers(&[peter]), Err(NoteError::Signature("PeterNeumann".into())));
    }

    #[test]
    fn only_known_signers_count() {
        let (mut note, mut second) = (Note::new(head().text()), Note::new(head().text()));
        note.sign("cvlan/00ff/1", &key(1));
        note.sign("cvlan/00ff/1", &key(1));
        second.sign("cvlan/00ff/2", &key(2));
        note.merge(&second);
        let mut other = Note::new("other\n".into());
        other.sign("cvlan/00ff/3", &key(3));
        note.merge(&other);
        let read = Note::parse(note.to_string().as_bytes()).unwrap();
        assert_eq!((&read, TreeHead::parse(read.text())), (&note, Ok(head())));
        let known =
            [verifier("cvlan/00ff/2", 2), verifier("cvlan/00ff/3", 3), verifier("cvlan/00ff/1", 1)];
        assert_eq!(read.signers(&known), Ok(vec![&known[2], &known[0]]));
        let (first, third) = (verifier("cvlan/00ff/1", 1), verifier("cvlan/00ff/3", 3));
        let own = read.with_only_signer(&first).unwrap();
        assert_eq!((own.signers(&known), own.text()), (Ok(vec![&known[2]]), read.text()));
        assert_eq!(
            (read.with_only_signer(&third), read.with_only_signer(&verifier("cvlan/00ff/1", 9))),
            (None, None)
        );
        // The same key under another name, and another key under the same name, are both unknown.
        assert_eq!(
            read.signers(&[verifier("cvlan/00ff/9", 1), verifier("cvlan/00ff/1", 9)]),
            Ok(Vec::new())
        );
    }

    #[test]
    fn malformed_note_is_rejected() {
        let mut note = Note::new(head().text());
        note.sign("a", &key(1));
        let valid_note_text = note.to_string();
        let line = valid_note_text.lines().last().unwrap().to_owned();
        let bad = [
            ("no signature", valid_note_text.replace(&format!("{line}\n"), "")),
            ("no newline at the end", valid_note_text.trim_end().to_owned()),
            ("no empty line", valid_note_text.replace("\n\n", "\n")),
            ("a hyphen", valid_note_text.replace('\u{2014}', "-")),
            ("a name with a plus", valid_note_text.replace("\u{2014} a ", "\u{2014} a+ ")),
            ("no name", valid_note_text.replace("\u{2014} a ", "\u{2014}  ")),
            ("no base64", valid_note_text.replace(&line, &format!("{line}!"))),
            ("a key id alone", valid_note_text.replace(&line, "\u{2014} a AAAAAA==")),
            ("a control character", valid_note_text.replacen('c', "\u{1}", 1)),
            ("too many", format!("{valid_note_text}{}", format!("{line}\n").repeat(100))),
            ("too long", format!("{}{valid_note_text}", "x".repeat(NOTE_MAX))),
        ];
        for (what, text) in bad {
            assert!(matches!(Note::parse(text.as_bytes()), Err(NoteError::Malformed(_))), "{what}");
        }
        assert!(Note::parse(&[valid_note_text.as_bytes(), &[0xff]].concat()).is_err());
        for at in 0..valid_note_text.len() {
            let mut bytes = valid_note_text.clone().into_bytes();
            bytes[at] ^= 1;
            let still =
                Note::parse(&bytes).and_then(|n| n.signers(&[verifier("a", 1)]).map(|s| s.len()));
            assert_ne!(still, Ok(1), "a flipped bit in byte {at}");
        }
    }

    #[test]
    fn malformed_tree_head_or_key_is_rejected() {
        let root = BASE64.encode([7; 32]);
        for text in [
            "",
            "cvlan\n",
            "cvlan\n1\n",
            &format!("\n1\n{root}\n"),
            &format!("cvlan\n01\n{root}\n"),
            &format!("cvlan\n+1\n{root}\n"),
            &format!("cvlan\n-1\n{root}\n"),
            &format!("cvlan\n18446744073709551616\n{root}\n"),
            "cvlan\n1\nAAAA\n",
        ] {
            assert!(matches!(TreeHead::parse(text), Err(NoteError::NoTreeHead(_))), "{text:?}");
        }
        let peter = Verifier::parse(PETER).unwrap();
        assert_eq!(Verifier::parse_all(&format!("# one\n\n {PETER} \n{PETER}")), Ok(vec![peter]));
        assert_eq!(Verifier::parse_all("\n# none\n"), Err(NoteError::NoKey));
        assert_eq!(Verifier::parse_all("a"), Err(NoteError::Key("a".into())));
        assert_eq!(TreeHead::parse(&format!("{}more\n", head().text())), Ok(head()));
        for text in [
            "",
            "a",
            "a+b",
            "a+00000000+AAAA",
            &PETER.replace("c74f", "c74e"),
            &PETER.replace("Peter", "Pete"),
        ] {
            assert_eq!(Verifier::parse(text), Err(NoteError::Key(text.into())));
        }
        assert_eq!((Verifier::new("a b", &[1; 32]), Verifier::new("", &[1; 32])), (None, None));
    }
}
