//! `cvlanctl log export|verify|keys|note|proof`: exports the audit log and verifies its proofs on
//! the client, without trusting the controller.

use crate::Global;
use crate::api::client::{self, Client};
use crate::api::path::Query;
use crate::commands::cluster::backup;
use crate::commands::log::file::{newer_version_error, progress_bar, read_keys, unknown_keys};
use crate::failure::Failure;
use crate::file::{check_target, io};
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, document, lines, print_details, print_message};
use clap::{Args, ValueEnum};
use cvlan_core::id::Seq;
use cvlan_core::log::export::{
    Checker, DIFFERS, ExportFault, ExportReport, FORMAT, MAGIC, NEWER, check_majority,
};
use cvlan_core::log::merkle::Hash;
use cvlan_core::log::note::{NOTE_MAX, Note, TreeHead, Verifier};
use cvlan_core::log::proof::{check_continuation, verify_inclusion};
use cvlan_core::log::records::{RECORD_MAX, Splitter};
use cvlan_core::log::trusted_head::{TrustedHeadError, check_size, parse_trusted_head};
use cvlan_link::settings::trimmed;
use cvlan_operations::{LogExport, LogKeyList, LogProofGet, Operation};
use cvlan_proto::v1::{ExportRecord, LogKey, LogProof};
use indicatif::ProgressBar;
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::{Cursor, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Maximum number of redacted events that the summary lists.
const REDACTED_LISTED_MAX: usize = 12;
/// Maximum line length: a record's bytes in base64, plus its decoded form.
const LINE_MAX: usize = 4 * RECORD_MAX;
/// Size of one file read, in bytes.
const READ_CHUNK_SIZE: usize = 1 << 20;

/// The format of an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Form {
    /// One JSON object per line, with each event decoded
    #[default]
    Ndjson,
    /// Compact binary format
    Binary,
}

/// `cvlanctl log export`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl log export -A all.ndjson                  everything you may audit
  cvlanctl -t acme log export acme.ndjson            hashes for other tenants
  cvlanctl log export --form binary all.cvx          compact: faster to verify
  cvlanctl log export - | jq -c '.event.decoded // empty'
  cvlanctl log verify all.ndjson --keys voters.keys  offline, at any time")]
pub struct Export {
    /// Output file, or - for stdout. The file appears only when it is complete
    file: PathBuf,
    /// ndjson or binary
    #[arg(long, value_enum, default_value_t, value_name = "FORM", hide_possible_values = true)]
    form: Form,
    /// First event to include; earlier events are replaced by hashes
    #[arg(long, value_name = "SEQ", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Last event to include [default: the newest]
    #[arg(long, value_name = "SEQ", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    /// Let `log verify --held` check the export against a file saved from `cvlanctl log note`. SEQ is the number on
    /// that file's second line. This does not filter events
    #[arg(long, value_name = "SEQ", value_delimiter = ',', value_parser = trimmed::<u64>)]
    since: Vec<u64>,
    /// Export the events of all tenants, ignoring the context's default tenant
    #[arg(short = 'A', long)]
    all_tenants: bool,
}

/// Trusted signing keys and previously saved notes.
#[derive(Args, Clone, Debug, Default)]
pub struct Trust {
    /// File with the voters' public keys, from `cvlanctl log keys -o name`. The log must be signed by a majority of
    /// them
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// File that you saved earlier from `cvlanctl log note`; verifies that the events up to then are unchanged. May
    /// be repeated
    #[arg(long, value_name = "FILE")]
    held: Vec<PathBuf>,
}

/// `cvlanctl log verify`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl log verify                                the controller replays it
  cvlanctl log verify all.ndjson --keys voters.keys  a file, offline
  cvlanctl log verify x.cvbackup --keys voters.keys  a backup
  cvlanctl log verify --keys voters.keys --held old.note
With --held, it also verifies that the log is consistent with what the voters signed before.

Truncation, or a rewrite of history by a majority of the voters, can only be detected with a note \
saved earlier (`cvlanctl log note > held.note`).")]
pub struct Verify {
    /// An export or a backup [default: the controller's live log]
    file: Option<PathBuf>,
    /// First event that the export includes, if it does not start at event 1
    #[arg(long, value_name = "SEQ", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(hide_default_value = true, requires = "file")]
    from: u64,
    #[command(flatten)]
    trust: Trust,
}

/// `cvlanctl log proof`
#[derive(Args)]
pub struct Prove {
    /// Sequence number of the event
    seq: u64,
    /// Prove that the event was already in the log when the log had this many events [default: all]
    #[arg(long, value_name = "SEQ")]
    size: Option<u64>,
    #[command(flatten)]
    trust: Trust,
}

const KEY: Noun<LogKey> = Noun {
    plural: "keys",
    key: |key| key.verifier.clone(),
    columns: columns! { |key|
        "member": key.member_name,
        "id": key.member_id,
        "votes": key.voter,
        "verifier": key.verifier,
    },
};

impl Trust {
    fn keys(&self) -> Result<Vec<Verifier>, Failure> {
        read_keys(self.keys.as_deref())
    }

    fn held(&self) -> Result<Vec<TreeHead>, Failure> {
        let read = |path: &PathBuf| {
            let mut bytes = Vec::new();
            let file = File::open(path).map_err(io(path))?;
            file.take(NOTE_MAX as u64 + 1).read_to_end(&mut bytes).map_err(io(path))?;
            parse_trusted_head(&bytes)
                .map_err(|e| Failure::new("note_invalid", format!("{}: {e}", path.display())))
        };
        self.held.iter().map(read).collect()
    }
}

/// Lists the signing keys of all cluster members; with `-o name`, only those of voters.
pub async fn keys(global: &Global) -> Result<(), Failure> {
    let client = &mut Client::open(global)?;
    let response = client.fetch(LogKeyList).await?;
    if matches!(global.output, Format::Json | Format::Yaml) {
        return document(global.output, &response.json);
    }
    let mut items = response.each(&response.items, "items");
    // `-o name` is the input for `--keys`, where only voters count.
    items.retain(|key| global.output != Format::Name || key.voter);
    KEY.list(global, items)
}

/// The proof of a tree with `size` events, or of the whole log.
fn proof_at(size: Option<u64>) -> impl Operation<Request = (), Response = LogProof> {
    LogProofGet.query("size", size.map(|size| size.to_string()).as_deref())
}

/// Prints a signed tree head for safekeeping.
pub async fn note(global: &Global, size: Option<u64>) -> Result<(), Failure> {
    let client = &mut Client::open(global)?;
    let LogProof { signers, voters, note, .. } = client.fetch(proof_at(size)).await?.message;
    let signers = signers.len();
    if signers * 2 <= voters as usize {
        print_message(&format!(
            "cvlanctl: only {signers} of {voters} voters have signed, which is not a majority; \
             try again later"
        ));
    }
    lines([note.trim_end_matches('\n').to_owned()])
}

impl Prove {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let (verifiers, held) = (self.trust.keys()?, self.trust.held()?);
        let client = &mut Client::open(global)?;
        let proof = client.fetch(proof_at(self.size).query("seq", &*self.seq.to_string())).await?;
        let (size, signed) = verify_tree_head(&proof, &verifiers)?;
        if self.size.is_some_and(|requested| requested != size.size) {
            return Err(differs(format!(
                "the controller's response covers {} events, not the requested number, so the \
                 proof is rejected; try another controller",
                size.size
            )));
        }
        let leaf = hash(&proof.leaf, "leaf")?;
        let hashes = hash_path(&proof.inclusion, "inclusion")?;
        if proof.seq != self.seq
            || !verify_inclusion(leaf, self.seq - 1, size.size, &size.root, &hashes)
        {
            return Err(Failure::new(
                "proof_wrong",
                format!(
                    "the controller's inclusion proof for event {} is invalid; check that \
                     controller with `cvlanctl log verify`",
                    self.seq
                ),
            ));
        }
        let consistent_with = verify_consistency(client, &size, &held).await?;
        if matches!(global.output, Format::Json | Format::Yaml) {
            return document(global.output, &proof.json);
        }
        print_details(&[
            ("result", format!("ok: event {} is in the log of {} events", self.seq, size.size)),
            ("leaf", hex::encode(leaf)),
            ("path", format!("{} hashes", hashes.len())),
            ("root", hex::encode(size.root)),
            ("signed by", signed),
            ("continues", consistent_with),
        ])
    }
}

/// Verifies a proof's note. Returns its tree head and the signers.
fn verify_tree_head(
    proof: &LogProof,
    verifiers: &[Verifier],
) -> Result<(TreeHead, String), Failure> {
    let invalid = |e: &dyn ToString| Failure::new("note_invalid", e.to_string());
    let note = Note::parse(proof.note.as_bytes()).map_err(|e| invalid(&e))?;
    let head = TreeHead::parse(note.text()).map_err(|e| invalid(&e))?;
    if head.size != proof.size || head.root != hash(&proof.root, "root")? {
        return Err(invalid(
            &"the log's signed length and root hash differ from those in the controller's \
                 proof, so the proof is rejected; try another controller",
        ));
    }
    let signers = match verifiers {
        [] => unknown_keys(),
        verifiers => {
            check_majority(&note, verifiers).map_err(|e| Failure::new("not_signed", e))?.join(", ")
        }
    };
    Ok((head, signers))
}

/// Verifies the controller's consistency proofs from each saved tree head to `head`.
async fn verify_consistency(
    client: &mut Client,
    head: &TreeHead,
    held: &[TreeHead],
) -> Result<String, Failure> {
    for old in held {
        let fault = |error: TrustedHeadError| {
            let error = error.or_foreign(old, &head.origin);
            Failure::new(error.code(), error.to_string())
        };
        check_size(old, head.size).map_err(fault)?;
        if old.size == 0 {
            continue;
        }
        let proof =
            client.fetch(proof_at(Some(head.size)).query("since", &*old.size.to_string())).await?;
        let path = hash_path(&proof.consistency, "consistency")?;
        if !check_continuation(old.size, &old.root, head.size, &head.root, &path) {
            return Err(fault(TrustedHeadError::Rewritten { size: old.size }));
        }
    }
    Ok(match held {
        [] => String::new(),
        held => held.iter().map(|old| format!("event {}", old.size)).collect::<Vec<_>>().join(", "),
    })
}

fn differs(detail: String) -> Failure {
    Failure::new("log_differs", detail)
}

/// Verifies the live log's signed tree head, and its consistency with the saved notes.
pub async fn verify_live_log(
    client: &mut Client,
    trust: &Trust,
    size: u64,
    root: &str,
) -> Result<Vec<(&'static str, String)>, Failure> {
    let (verifiers, held) = (trust.keys()?, trust.held()?);
    if verifiers.is_empty() && held.is_empty() {
        return Ok(Vec::new());
    }
    let proof = client.fetch(proof_at(Some(size))).await?;
    let (head, signed) = verify_tree_head(&proof, &verifiers)?;
    if head.size != size {
        return Err(differs(format!(
            "the controller verified {size} events, but the signatures that it sent cover {}; \
             verify the log on another controller",
            head.size
        )));
    }
    if hex::encode(head.root) != root {
        return Err(differs(format!(
            "this controller's log may be damaged or altered: its root hash is {root}, but the \
             signed root is {}; verify the log on another controller",
            hex::encode(head.root)
        )));
    }
    Ok(vec![("signed by", signed), ("continues", verify_consistency(client, &head, &held).await?)])
}

fn hash(text: &str, name: &str) -> Result<Hash, Failure> {
    unhex(text).ok_or_else(|| Failure::new("proof_wrong", format!("{name} is not a valid hash")))
}

fn unhex(text: &str) -> Option<Hash> {
    let mut hash = [0; 32];
    hex::decode_to_slice(text, &mut hash).ok().map(|()| hash)
}

fn hash_path(items: &[String], name: &str) -> Result<Vec<Hash>, Failure> {
    let path: Option<Vec<Hash>> = items.iter().map(|item| unhex(item)).collect();
    path.ok_or_else(|| Failure::new("proof_wrong", format!("{name} is not a valid hash path")))
}

impl Export {
    /// Downloads the export, and verifies it in transit.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // clap does not see a -t that precedes the subcommand.
        if self.all_tenants && global.tenant.is_some() {
            return Err(Failure::usage("-t TENANT and -A are mutually exclusive"));
        }
        check_target(&self.file)?;
        let client = &mut Client::open(global)?;
        let form = if self.form == Form::Binary { "binary" } else { "ndjson" };
        let since: Vec<String> = self.since.iter().map(u64::to_string).collect();
        let since = (!since.is_empty()).then(|| since.join(","));
        let tenant =
            Some(client.tenant(global)).filter(|name| !self.all_tenants && !name.is_empty());
        let [from, to] = [self.from, self.to].map(|seq| seq.map(|seq| seq.to_string()));
        let export = LogExport
            .query("form", form)
            .query("tenant", tenant)
            .query("from", from.as_deref())
            .query("to", to.as_deref())
            .query("since", since.as_deref());
        let mut stream = client.stream(export, "*/*").await?;
        let stdout = self.file == Path::new("-");
        let part_path = self.file.with_added_extension("part");
        let mut out: Box<dyn Write> = match stdout {
            true => Box::new(std::io::stdout().lock()),
            false => Box::new(create_private_file(&part_path).map_err(io(&part_path))?),
        };
        if stream.headers().contains_key("cvlan-no-majority") {
            print_message(
                "cvlanctl: too few voters were reachable to sign the export, so it cannot be \
                 verified with --keys; export again later",
            );
        }
        let (mut check, bar) =
            (ExportVerifier::new(Vec::new(), Vec::new(), self.from.unwrap_or(1)), progress_bar());
        let interrupted = |why: String| {
            Failure::new("unreachable", format!("the export was interrupted: {why}"))
                .hint("run the export again")
        };
        // A broken pipe needs no file name in its error.
        let to = |error: std::io::Error| if stdout { error.into() } else { io(&part_path)(error) };
        while let Some(chunk) = client::next_chunk(&mut stream).await.map_err(interrupted)? {
            out.write_all(chunk.as_ref()).map_err(to)?;
            check.feed(chunk.as_ref()).map_err(fault)?;
            check.update_progress(&bar);
        }
        out.flush().map_err(to)?;
        drop(out);
        bar.finish_and_clear();
        let report = check.finish().map_err(fault)?;
        if !stdout {
            File::open(&part_path).and_then(|file| file.sync_all()).map_err(io(&part_path))?;
            std::fs::rename(&part_path, &self.file).map_err(io(&self.file))?;
            return print(global, &report);
        }
        Ok(())
    }
}

impl Verify {
    /// Verifies the file if one is given. Otherwise returns the trust options for verifying the
    /// live log.
    pub fn run(self, global: &Global) -> Result<Option<Trust>, Failure> {
        let Some(path) = self.file else { return Ok(Some(self.trust)) };
        let (mut file, mut begin) = (File::open(&path).map_err(io(&path))?, Vec::new());
        (&mut file).take(MAGIC.len() as u64).read_to_end(&mut begin).map_err(io(&path))?;
        let is_backup = begin == backup::MAGIC;
        let mut file = Cursor::new(begin).chain(file);
        if is_backup {
            if !self.trust.held.is_empty() || self.from != 1 {
                return Err(Failure::usage(
                    "--held and --from apply only to exports, but this file is a backup",
                ));
            }
            backup::verify(global, (&path, &mut file), self.trust.keys()?)?;
            return Ok(None);
        }
        let (mut check, bar) = (
            ExportVerifier::new(self.trust.keys()?, self.trust.held()?, self.from),
            progress_bar(),
        );
        let mut chunk = vec![0; READ_CHUNK_SIZE];
        loop {
            let length = file.read(&mut chunk).map_err(io(&path))?;
            let Some(chunk) = chunk.get(..length).filter(|chunk| !chunk.is_empty()) else { break };
            check.feed(chunk).map_err(fault)?;
            check.update_progress(&bar);
        }
        bar.finish_and_clear();
        print(global, &check.finish().map_err(fault)?)?;
        Ok(None)
    }
}

/// Creates a file that only this user can read, because the log records user activity. Replaces any
/// file left by an interrupted run.
fn create_private_file(path: &Path) -> std::io::Result<File> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

fn fault(fault: ExportFault) -> Failure {
    let failure = Failure::new(fault.code, fault.to_string());
    match fault.code {
        DIFFERS => {
            failure.hint("do not trust this file; export again, and check who had access to it")
        }
        NEWER => newer_version_error(fault.to_string()),
        _ => failure,
    }
}

fn print(global: &Global, report: &ExportReport) -> Result<(), Failure> {
    if matches!(global.output, Format::Json | Format::Yaml) {
        let report = json!({
            "ok": true,
            "epoch": report.epoch,
            "tenantId": report.tenant_id,
            "to": report.to.0.to_string(),
            "events": report.events.to_string(),
            "from": report.from.0.to_string(),
            "redacted": report.redacted.iter().map(|seq| seq.0.to_string()).collect::<Vec<_>>(),
            "hidden": report.hidden.to_string(),
            "root": hex::encode(report.root),
            "signers": report.signers,
            "checkpoints": report.checkpoints.to_string(),
            "held": report.trusted.to_string(),
        });
        return document(global.output, &report);
    }
    let named = report
        .redacted
        .iter()
        .take(REDACTED_LISTED_MAX)
        .map(|seq| seq.0.to_string())
        .collect::<Vec<_>>()
        .join(", ");
    let redacted = match report.redacted.len() {
        0 => String::new(),
        n if n > REDACTED_LISTED_MAX => {
            format!(
                "{n} ({named}, …): these events are in the log, but their secrets were removed, \
                 so their content cannot be verified"
            )
        }
        _ => format!(
            "{named}: these events are in the log, but their secrets were removed, so their content cannot be verified"
        ),
    };
    let from = match report.from.0 {
        1 => String::new(),
        from => format!("{from}: earlier events are not included"),
    };
    // `log export` prints this report too, and has no --keys.
    let unchecked = || {
        "not checked: pass the voters' keys to `cvlanctl log verify FILE --keys KEYS`".to_owned()
    };
    print_details(&[
        ("result", "ok: all included events match the root hash".to_owned()),
        ("log", format!("{}.{}", report.epoch, report.to)),
        ("from", from),
        ("tenant", report.tenant_id.clone()),
        ("events", format!("{} shown, {} hidden", report.events, report.hidden)),
        ("redacted", redacted),
        ("root", hex::encode(report.root)),
        ("signed by", report.signers.as_ref().map_or_else(unchecked, |names| names.join(", "))),
        (
            "compared",
            format!(
                "{} checkpoints in the file, {} saved notes",
                report.checkpoints, report.trusted
            ),
        ),
    ])
}

/// Splits a stream in either export format into records, and verifies them.
struct ExportVerifier {
    checker: Checker,
    binary: Splitter,
    /// The incomplete current line.
    line: Vec<u8>,
    /// Whether the format is NDJSON; `None` until the first byte arrives.
    lines: Option<bool>,
}

impl ExportVerifier {
    fn new(verifiers: Vec<Verifier>, held: Vec<TreeHead>, from: u64) -> Self {
        let (checker, binary) =
            (Checker::new(verifiers, held, Seq(from)), Splitter::new(MAGIC, FORMAT));
        Self { checker, binary, line: Vec::new(), lines: None }
    }

    fn update_progress(&self, bar: &ProgressBar) {
        let (done, all) = self.checker.progress();
        bar.set_length(all);
        bar.set_position(done);
    }

    fn feed(&mut self, chunk: &[u8]) -> Result<(), ExportFault> {
        let Some(first) = chunk.first() else { return Ok(()) };
        match *self.lines.get_or_insert(*first == b'{') {
            true => self.lines(chunk),
            false => self.records(chunk),
        }
    }

    fn records(&mut self, chunk: &[u8]) -> Result<(), ExportFault> {
        self.binary.push(chunk);
        loop {
            match self.binary.next_record() {
                Ok(Some((record, _))) => self.checker.record(record)?,
                Ok(None) => return Ok(()),
                Err(what) if self.binary.is_newer() => return Err(self.checker.unknown(&what)),
                Err(what) => return Err(self.checker.unreadable(&what)),
            }
        }
    }

    fn lines(&mut self, mut chunk: &[u8]) -> Result<(), ExportFault> {
        while let Some(end) = chunk.iter().position(|b| *b == b'\n') {
            let (line, rest) = chunk.split_at(end + 1);
            self.line.extend_from_slice(line);
            let record = serde_json::from_slice::<ExportRecord>(&self.line);
            self.checker.record(record.map_err(|error| self.parse_fault(&error))?)?;
            self.line.clear();
            chunk = rest;
        }
        self.line.extend_from_slice(chunk);
        match self.line.len() > LINE_MAX {
            true => Err(self.checker.unreadable("it exceeds the maximum record length")),
            false => Ok(()),
        }
    }

    /// Returns the error for a line that is not a record. For an unknown field, serde also lists
    /// all expected ones.
    fn parse_fault(&self, error: &serde_json::Error) -> ExportFault {
        let what = error.to_string();
        match what.split_once(", expected") {
            Some((field, _)) if field.starts_with("unknown field") => self.checker.unknown(field),
            _ => self.checker.unreadable(&format!("it cannot be parsed: {what}")),
        }
    }

    fn finish(self) -> Result<ExportReport, ExportFault> {
        let is_truncated = match self.lines {
            None => return Err(self.checker.unreadable("the file is empty")),
            Some(true) => !self.line.is_empty(),
            Some(false) => !self.binary.is_empty(),
        };
        match is_truncated {
            true => Err(self.checker.unreadable("it is truncated")),
            false => self.checker.finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_from_a_newer_version_is_not_reported_as_forged() {
        for (file, code) in [
            (&br#"{"surprise":1}"#[..], NEWER),
            (br#"{"header":{"epoch":"","surprise":1}}"#, NEWER),
            (br#"{"event":{"decoded":{"surprise":{"made":{}}}}}"#, NEWER),
            (b"CVLANEXP\x02", NEWER),
            (br#"{"event":1}"#, DIFFERS),
            (b"{", DIFFERS),
            (b"CVLANEXP\x00", DIFFERS),
        ] {
            let mut check = ExportVerifier::new(Vec::new(), Vec::new(), 1);
            let failed = check.feed(&[file, b"\n"].concat()).unwrap_err();
            assert_eq!(failed.code, code, "{failed}");
            let hint = fault(failed).hint;
            assert_eq!(hint.contains("update cvlanctl"), code == NEWER, "{hint}");
        }
    }
}
