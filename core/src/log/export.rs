//! The self-verifying export format of the log. It holds events in order, with subtree roots in
//! place of omitted events, so that a reader can check the Merkle root against a signed note.
//!
//! ```text
//! header {epoch, tenant, from, to, note} ─► event │ hidden subtree │ event … ─► end {events, hidden}
//!                                              └──── leaf by leaf ────┘──► root at `to` = the note's, signed by a majority
//! ```
//! Binary: `CVLANEXP` │ u8 format │ records ([`super::records`]). In NDJSON each record is a line.
//! Per-tenant sequence numbers reveal a tenant's event that was wrongly hidden. They cannot reveal
//! that a tenant's last events are hidden (or its first, if the export starts later), unless the
//! reader has an export from that time. The content of a redacted event is not proven.

use super::merkle::{CompactRange, Hash, leaf_hash, node_hash};
use super::note::{Note, NoteError, TreeHead, Verifier};
use super::trusted_head::TrustedHeadError;
use crate::id::{Epoch, Seq, TenantId};
use crate::redact::redact;
use bytes::Bytes;
use cvlan_proto::Message;
use cvlan_proto::v1::export_record::Kind;
use cvlan_proto::v1::{
    Event, ExportEnd, ExportEvent, ExportHeader, ExportHidden, ExportRecord, NodeEvent,
    SystemEvent, event::Body, node_event, system_event,
};
use std::collections::{BTreeSet, HashMap};

/// The first bytes of a binary export.
pub const MAGIC: &[u8; 8] = b"CVLANEXP";

/// Version of the binary form, the byte after [`MAGIC`].
pub const FORMAT: u8 = 1;

/// Returns an error if a trusted tree head's origin is not the log of `epoch`. A head from an
/// earlier epoch may still be continued, so this is called only for heads that do not match.
fn check_head_origin(trusted: &TreeHead, epoch: &str) -> Option<TrustedHeadError> {
    let this_origin = epoch.parse().map(origin).ok()?;
    (trusted.origin != this_origin).then(|| TrustedHeadError::foreign(trusted, &this_origin))
}

/// Returns an error if all the given voter keys belong to a different log than this note.
fn check_keys_origin(note: &Note, voter_keys: &[Verifier]) -> Option<String> {
    let this_origin = TreeHead::parse(note.text()).ok()?.origin;
    let of = |key: &Verifier| key.name().rsplit_once('/').map(|(origin, _)| origin.to_owned());
    let other = of(voter_keys.first()?)?;
    voter_keys.iter().all(|key| of(key).is_some_and(|origin| origin != this_origin)).then(|| {
        format!(
            "the given voter keys belong to the log {other}, but this one is {this_origin}; `cvlanctl \
             log keys -o name` prints the keys of the running log"
        )
    })
}

/// The first line of a log's notes.
pub fn origin(epoch: Epoch) -> String {
    format!("cvlan/{epoch}")
}

/// The key name under which a member signs.
pub fn signer(epoch: Epoch, member: u64) -> String {
    format!("{}/{member}", origin(epoch))
}

pub fn record(kind: Kind) -> ExportRecord {
    ExportRecord { kind: Some(kind) }
}

/// Produces the records that follow the header, event by event.
#[derive(Debug)]
pub struct Exporter {
    since: Vec<u64>,
    gap: Gap,
    end: ExportEnd,
}

impl Exporter {
    /// `since`: earlier tree sizes whose roots the reader must be able to compute.
    pub fn new(since: Vec<u64>) -> Self {
        Self { since, gap: Gap::default(), end: ExportEnd::default() }
    }

    /// Hides 2^level events at once. No earlier hidden events may be pending.
    pub fn hide_subtree(&mut self, level: u32, root: Hash) -> ExportRecord {
        self.end.hidden += 1 << level;
        record(Kind::Hidden(hidden(level, root)))
    }

    /// Hides event `seq`.
    pub fn hide(&mut self, seq: Seq, leaf: Hash, out: &mut Vec<ExportRecord>) {
        self.end.hidden += 1;
        self.gap.push(seq.0 - 1, leaf);
        if self.since.contains(&seq.0) {
            self.flush(out);
        }
    }

    /// Includes the next event.
    pub fn show(&mut self, event: ExportEvent, out: &mut Vec<ExportRecord>) {
        self.flush(out);
        self.end.events += 1;
        out.push(record(Kind::Event(event)));
    }

    fn flush(&mut self, out: &mut Vec<ExportRecord>) {
        let gap = self.gap.roots.drain(..);
        out.extend(gap.map(|(level, root)| record(Kind::Hidden(hidden(level, root)))));
    }

    /// Flushes and appends the end record.
    pub fn end(mut self, out: &mut Vec<ExportRecord>) {
        self.flush(out);
        out.push(record(Kind::End(self.end)));
    }
}

/// A run of hidden leaves as the fewest possible subtrees: level and root, from left to right.
#[derive(Debug, Default)]
struct Gap {
    roots: Vec<(u32, Hash)>,
}

impl Gap {
    /// Adds the leaf at `index`, which must directly follow the previous one.
    fn push(&mut self, index: u64, leaf: Hash) {
        let (mut level, mut hash) = (0, leaf);
        while let Some((left, root)) =
            self.roots.pop_if(|(left, _)| *left == level && (index >> level) & 1 == 1)
        {
            (level, hash) = (left + 1, node_hash(&root, &hash));
        }
        self.roots.push((level, hash));
    }
}

fn hidden(level: u32, root: Hash) -> ExportHidden {
    ExportHidden { level, root: Bytes::copy_from_slice(&root) }
}

/// The fields of an event that verification needs.
#[derive(Clone, PartialEq, prost::Message)]
struct EventHead {
    #[prost(uint64, tag = "1")]
    seq: u64,
    #[prost(uint64, tag = "3")]
    tenant_seq: u64,
    #[prost(bytes = "bytes", tag = "4")]
    tenant_id: Bytes,
    #[prost(message, optional, tag = "16")]
    system: Option<SystemEvent>,
}

/// Summary of a verified export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportReport {
    /// The epoch of the log.
    pub epoch: String,
    /// The tenant whose events are shown; empty = all.
    pub tenant_id: String,
    /// The last event, shown or hidden.
    pub to: Seq,
    /// The first event that may be shown. Earlier ones are hidden.
    pub from: Seq,
    /// Number of events shown.
    pub events: u64,
    /// Events with secrets removed. Their presence in the log is proven, but their content is not.
    pub redacted: Vec<Seq>,
    /// Number of events hidden.
    pub hidden: u64,
    /// Merkle root.
    pub root: Hash,
    /// The known voters that signed the root; `None` if no keys were given.
    pub signers: Option<Vec<String>>,
    /// Number of the log's checkpoints that were verified.
    pub checkpoints: u64,
    /// Number of trusted earlier tree heads that the export is consistent with.
    pub trusted: u64,
}

/// A verification error in an export, with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{what}", format_position(self.record, self.seq))]
pub struct ExportFault {
    /// Record or line number, from 1; 0 = the whole file.
    pub record: u64,
    /// The affected event.
    pub seq: Option<Seq>,
    pub what: String,
    /// Stable code: [`DIFFERS`], [`NEWER`], or `note_of_other_log` and `keys_of_other_log` if the
    /// trusted note or keys belong to another log.
    pub code: &'static str,
}

/// The file does not match the log.
pub const DIFFERS: &str = "log_differs";

/// A newer version wrote the file, and this version cannot read all of it.
pub const NEWER: &str = "newer_version";

fn format_position(record: u64, seq: Option<Seq>) -> String {
    match (record, seq) {
        (0, None) => String::new(),
        (0, Some(seq)) => format!("event {seq}: "),
        (record, None) => format!("record {record}: "),
        (record, Some(seq)) => format!("record {record}, event {seq}: "),
    }
}

/// Verifies an export, record by record.
pub struct Checker {
    voter_keys: Vec<Verifier>,
    /// Sorted by size.
    trusted: Vec<TreeHead>,
    header: Option<ExportHeader>,
    ended: bool,
    records: u64,
    tree: CompactRange,
    /// The first shown event, which the header must declare.
    from: u64,
    events: u64,
    redacted: Vec<Seq>,
    hidden: u64,
    /// The last sequence number of each tenant.
    tenant_seqs: HashMap<Bytes, u64>,
    /// Roots at the checkpoints that were opened and not yet attested.
    opened: Vec<(u64, Hash)>,
    checkpoints: u64,
    continued: u64,
    /// Tree size verified so far, by a trusted head or an attested checkpoint.
    verified_size: u64,
}

impl Checker {
    /// Takes the voters' keys (if there are none, signatures are not verified), trusted earlier
    /// tree heads, and the first event that must be shown.
    pub fn new(voter_keys: Vec<Verifier>, mut trusted: Vec<TreeHead>, from: Seq) -> Self {
        trusted.sort_by_key(|head| head.size);
        Self {
            voter_keys,
            trusted,
            header: None,
            ended: false,
            records: 0,
            tree: CompactRange::default(),
            from: from.0,
            events: 0,
            redacted: Vec::new(),
            hidden: 0,
            tenant_seqs: HashMap::new(),
            opened: Vec::new(),
            checkpoints: 0,
            continued: 0,
            verified_size: 0,
        }
    }

    /// Returns the number of events processed, shown or hidden, and the total.
    pub fn progress(&self) -> (u64, u64) {
        (self.tree.size(), self.header.as_ref().map_or(0, |header| header.to_seq))
    }

    /// Builds the error for an unreadable record.
    pub fn unreadable(&self, what: &str) -> ExportFault {
        ExportFault {
            record: self.records + 1,
            seq: self.header.as_ref().map(|_| self.next_seq()),
            what: what.to_owned(),
            code: DIFFERS,
        }
    }

    /// Builds the error for a record written by a newer version.
    pub fn unknown(&self, what: &str) -> ExportFault {
        ExportFault { code: NEWER, ..self.unreadable(what) }
    }

    fn next_seq(&self) -> Seq {
        Seq(self.tree.size() + 1)
    }

    fn fault(&self, what: impl Into<String>) -> ExportFault {
        ExportFault { record: self.records, seq: None, what: what.into(), code: DIFFERS }
    }

    fn fault_at(&self, seq: u64, what: impl Into<String>) -> ExportFault {
        ExportFault { seq: Some(Seq(seq)), ..self.fault(what) }
    }

    /// Verifies the next record.
    pub fn record(&mut self, record: ExportRecord) -> Result<(), ExportFault> {
        self.records += 1;
        if self.ended {
            return Err(self.fault("unexpected data after the end record"));
        }
        match (record.kind, &self.header) {
            (Some(Kind::Header(header)), None) => self.begin(header),
            (Some(Kind::Header(_)), Some(_)) => Err(self.fault("duplicate header")),
            (None, _) => {
                let what = "this version does not support the record's kind";
                Err(ExportFault { code: NEWER, ..self.fault(what) })
            }
            (Some(_), None) => Err(self.fault("the export does not start with a header")),
            (Some(Kind::Event(event)), Some(_)) => self.event(&event),
            (Some(Kind::Hidden(hidden)), Some(_)) => self.hide(&hidden),
            (Some(Kind::End(end)), Some(_)) => self.end(&end),
        }
    }

    fn begin(&mut self, header: ExportHeader) -> Result<(), ExportFault> {
        let last = u64::MAX >> 1;
        if !(1..=header.to_seq).contains(&header.from_seq)
            || header.to_seq > last
            || header.epoch.parse::<Epoch>().is_err()
        {
            return Err(self.fault("the header is invalid"));
        }
        if !header.tenant_id.is_empty() && TenantId::of(&header.tenant_id).is_nil() {
            return Err(self.fault("the header's tenant ID is invalid"));
        }
        if header.from_seq != self.from {
            let (from, expected) = (header.from_seq, self.from);
            let what = format!(
                "the export starts at event {from}, not at event {expected}; if that is intended, \
                 pass --from {from}"
            );
            return Err(self.fault_at(from, what));
        }
        if let Some(head) = self.trusted.iter().find(|head| head.size > header.to_seq) {
            if let Some(error) = check_head_origin(head, &header.epoch) {
                return Err(ExportFault { code: error.code(), ..self.fault(error.to_string()) });
            }
            let (trusted, to) = (head.size, header.to_seq);
            let what = format!(
                "your checkpoint has {trusted} events, but the export has only {to}: it was truncated, or requested with an earlier end"
            );
            return Err(self.fault_at(to + 1, what));
        }
        self.header = Some(header);
        self.check_trusted_heads()
    }

    fn header(&self) -> Result<&ExportHeader, ExportFault> {
        self.header.as_ref().ok_or_else(|| self.fault("the export does not start with a header"))
    }

    fn event(&mut self, event: &ExportEvent) -> Result<(), ExportFault> {
        let next_seq = self.next_seq().0;
        let header = self.header()?;
        let (first, whole) = (header.from_seq, header.tenant_id.is_empty());
        let head = EventHead::decode(event.event.clone());
        let head =
            head.map_err(|e| self.fault_at(next_seq, format!("cannot parse the event: {e}")))?;
        match head.seq {
            seq if next_seq < first => {
                return Err(self.fault_at(
                    seq,
                    format!(
                        "the export is inconsistent: this event is in place of event {next_seq}, \
                         which should be hidden because it precedes the exported range"
                    ),
                ));
            }
            seq if seq > next_seq => {
                let what = if seq - next_seq == 1 {
                    format!("event {next_seq} is missing")
                } else {
                    format!("events {next_seq} to {} are missing", seq - 1)
                };
                return Err(self.fault_at(next_seq, format!("{what}: the next event is {seq}")));
            }
            seq if seq < next_seq => {
                return Err(self.fault_at(seq, format!("found in place of event {next_seq}")));
            }
            _ => {}
        }
        if let Some(shown) = &event.decoded
            && Event::decode(event.event.clone()) != Ok(as_written(shown))
        {
            return Err(self.fault_at(
                next_seq,
                "the event was altered: its decoded form does not match its bytes",
            ));
        }
        let leaf: Hash = match (event.redacted, <[u8; 32]>::try_from(event.leaf.as_ref())) {
            (true, Ok(leaf)) => {
                self.check_redaction(next_seq, event)?;
                leaf
            }
            (true, Err(_)) => {
                return Err(self.fault_at(next_seq, "the event is redacted but has no hash"));
            }
            (false, given) => {
                let found = leaf_hash(&event.event);
                if given.ok() != Some(found) {
                    return Err(self.fault_at(
                        next_seq,
                        "the event was altered: its bytes do not match the accompanying hash",
                    ));
                }
                found
            }
        };
        if !whole && head.tenant_id != header.tenant_id.as_bytes() {
            return Err(self.fault_at(next_seq, "the event belongs to another tenant"));
        }
        self.check_tenant_seq(next_seq, &head, first)?;
        self.events += 1;
        if event.redacted {
            self.redacted.push(Seq(next_seq));
        }
        self.tree.push_hash(leaf);
        if let Some(system) = head.system {
            self.check_checkpoint(next_seq, system)?;
        }
        self.check_trusted_heads()
    }

    /// Only an event that contains a secret may be redacted. Any other must show all the bytes of
    /// its leaf.
    fn check_redaction(&self, seq: u64, event: &ExportEvent) -> Result<(), ExportFault> {
        let read = Event::decode(event.event.clone());
        let mut shown =
            read.map_err(|e| self.fault_at(seq, format!("cannot parse the event: {e}")))?;
        let before = shown.clone();
        if redact(&mut shown) && shown == before {
            return Ok(());
        }
        // Re-encoding drops fields unknown to this version, and one of them may have held the
        // secret.
        if before.encode_to_vec() != event.event {
            let what = "the event has fields that this version does not support";
            return Err(ExportFault { code: NEWER, ..self.fault_at(seq, what) });
        }
        Err(self.fault_at(
            seq,
            "the event was altered: it is marked as redacted, but it has no secret field or \
             still contains the secret",
        ))
    }

    /// Checks that the tenant's sequence number increases by one.
    fn check_tenant_seq(
        &mut self,
        seq: u64,
        head: &EventHead,
        first: u64,
    ) -> Result<(), ExportFault> {
        if head.tenant_id.is_empty() {
            return Ok(());
        }
        let last = self.tenant_seqs.get_mut(&head.tenant_id);
        let expected = match &last {
            Some(last) => Some(last.saturating_add(1)),
            // An export from the first event must contain all of the tenant's events.
            None => (first == 1).then_some(1),
        };
        if expected.is_none_or(|expected| expected == head.tenant_seq) {
            match last {
                Some(last) => *last = head.tenant_seq,
                // Copy it, because a slice would keep the whole read buffer alive.
                None => drop(
                    self.tenant_seqs
                        .insert(Bytes::copy_from_slice(&head.tenant_id), head.tenant_seq),
                ),
            }
        } else if let Some(expected) = expected {
            let (tenant, found) =
                (String::from_utf8_lossy(&head.tenant_id).into_owned(), head.tenant_seq);
            let what = format!(
                "tenant {tenant} has sequence number {found}, expected {expected}: one of its events is missing or hidden"
            );
            return Err(self.fault_at(seq, what));
        }
        Ok(())
    }

    /// Verifies the root that one of the log's own checkpoints attests.
    fn check_checkpoint(&mut self, seq: u64, system: SystemEvent) -> Result<(), ExportFault> {
        match system.kind {
            Some(system_event::Kind::CheckpointOpened(_)) => {
                self.opened.push((seq, self.tree.root()))
            }
            Some(system_event::Kind::Checkpointed(c)) => {
                if let Some(at) = self.opened.iter().position(|(opened, _)| *opened == c.seq) {
                    let (_, root) = self.opened.swap_remove(at);
                    if c.root != root {
                        let what = format!(
                            "the checkpoint attests a different root at event {}: one of the \
                             events {} to {} was altered",
                            c.seq,
                            self.verified_size + 1,
                            c.seq
                        );
                        return Err(self.fault_at(seq, what));
                    }
                    (self.verified_size, self.checkpoints) = (c.seq, self.checkpoints + 1);
                }
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    fn hide(&mut self, hidden: &ExportHidden) -> Result<(), ExportFault> {
        let (next_seq, header) = (self.next_seq().0, self.header()?);
        let leaves = 1u64.checked_shl(hidden.level).unwrap_or_default();
        let end = (next_seq - 1).checked_add(leaves).filter(|end| *end <= header.to_seq);
        if header.tenant_id.is_empty() && end.is_none_or(|end| end >= header.from_seq) {
            return Err(self.fault_at(
                next_seq,
                "the event is hidden, but the export covers all tenants and must show it; the \
                 export is incomplete",
            ));
        }
        let root = <[u8; 32]>::try_from(hidden.root.as_ref());
        let (Some(end), Ok(root)) = (end, root) else {
            return Err(self.fault_at(
                next_seq,
                "the record for the hidden events that start here is invalid",
            ));
        };
        if let Some(trusted) =
            self.trusted.iter().map(|head| head.size).find(|size| (next_seq..end).contains(size))
        {
            let what = format!(
                "a hidden range spans event {trusted}, for which you have a checkpoint; export with \
                 --since {trusted}"
            );
            return Err(self.fault_at(next_seq, what));
        }
        if !self.tree.push_subtree(hidden.level, root) {
            return Err(self.fault_at(
                next_seq,
                "the export is damaged or was altered: an earlier event is missing or extra, so a \
                 hidden range of this size cannot start here",
            ));
        }
        self.hidden += leaves;
        self.check_trusted_heads()
    }

    /// Compares the tree with any trusted head of its current size.
    fn check_trusted_heads(&mut self) -> Result<(), ExportFault> {
        let size = self.tree.size();
        let next = self.trusted.get(self.continued as usize..).unwrap_or_default();
        let heads: Vec<TreeHead> =
            next.iter().take_while(|head| head.size == size).cloned().collect();
        for trusted in heads {
            let previous_size = self
                .trusted
                .get((self.continued as usize).wrapping_sub(1))
                .map_or(0, |head| head.size);
            if self.tree.root() != trusted.root {
                if let Some(error) = check_head_origin(&trusted, &self.header()?.epoch) {
                    return Err(ExportFault {
                        code: error.code(),
                        ..self.fault(error.to_string())
                    });
                }
                let what = format!(
                    "history was rewritten: the root at event {size} does not match your \
                     checkpoint; the change is in events {} to {size}",
                    previous_size + 1
                );
                return Err(self.fault_at(size, what));
            }
            (self.continued, self.verified_size) = (self.continued + 1, size);
        }
        Ok(())
    }

    fn end(&mut self, end: &ExportEnd) -> Result<(), ExportFault> {
        let (next_seq, to) = (self.next_seq().0, self.header()?.to_seq);
        if next_seq <= to {
            return Err(self.fault_at(next_seq, format!("events {next_seq} to {to} are missing")));
        }
        if next_seq > to + 1 {
            return Err(self.fault_at(
                next_seq - 1,
                format!("the event is present, but the header declares {to} as the last"),
            ));
        }
        if (end.events, end.hidden) != (self.events, self.hidden) {
            let (events, hidden) = (self.events, self.hidden);
            return Err(self.fault(format!(
                "the end record declares {} shown and {} hidden events, but the file has \
                 {events} and {hidden}",
                end.events, end.hidden
            )));
        }
        self.ended = true;
        Ok(())
    }

    /// Completes verification after the last record.
    pub fn finish(mut self) -> Result<ExportReport, ExportFault> {
        if !self.ended {
            let seq = self.header.as_ref().map(|_| self.next_seq());
            let what = "the file is truncated: the end record is missing".to_owned();
            return Err(ExportFault { record: self.records + 1, seq, what, code: DIFFERS });
        }
        self.records = 0;
        let header = self.header()?;
        let whole = |e: NoteError| self.fault(format!("invalid signed note: {e}"));
        let note = Note::parse(header.note.as_bytes()).map_err(whole)?;
        let head = TreeHead::parse(note.text()).map_err(whole)?;
        let ours = header.epoch.parse().map(origin).is_ok_and(|origin| origin == head.origin);
        if !ours || head.size != header.to_seq {
            return Err(self.fault(format!(
                "the signed note does not match the export: it is for {} with {} events",
                head.origin, head.size
            )));
        }
        let root = self.tree.root();
        if head.root != root {
            let what = format!(
                "the computed root does not match the signed root: the note or one of the events {} to {} was altered",
                self.verified_size + 1,
                head.size
            );
            return Err(self.fault(what));
        }
        let signers = match self.voter_keys.as_slice() {
            [] => None,
            voter_keys => {
                let other = check_keys_origin(&note, voter_keys).is_some();
                let code = if other { "keys_of_other_log" } else { DIFFERS };
                let fault = |what: String| ExportFault { code, ..self.fault(what) };
                Some(check_majority(&note, voter_keys).map_err(fault)?)
            }
        };
        Ok(ExportReport {
            epoch: header.epoch.clone(),
            tenant_id: header.tenant_id.clone(),
            from: Seq(header.from_seq),
            to: Seq(header.to_seq),
            events: self.events,
            redacted: self.redacted.clone(),
            hidden: self.hidden,
            root,
            signers,
            checkpoints: self.checkpoints,
            trusted: self.continued,
        })
    }
}

/// Normalizes a decoded event to match its bytes. Some versions show a node's absent description as
/// an empty string, which the bytes lack.
fn as_written(shown: &Event) -> Event {
    let mut shown = shown.clone();
    if let Some(Body::Node(NodeEvent { kind: Some(node_event::Kind::Created(created)) })) =
        &mut shown.body
    {
        created.description = created.description.take().filter(|text| !text.is_empty());
    }
    shown
}

/// Returns the known voters that signed this note, or an error if they are not a majority.
pub fn check_majority(note: &Note, voter_keys: &[Verifier]) -> Result<Vec<String>, String> {
    let signers = note.signers(voter_keys).map_err(|e| format!("invalid signed note: {e}"))?;
    let names: Vec<String> = signers.iter().map(|v| v.name().to_owned()).collect();
    // One key under two names is one voter.
    let keys = |of: &mut dyn Iterator<Item = &[u8; 32]>| of.copied().collect::<BTreeSet<_>>().len();
    let all = keys(&mut voter_keys.iter().map(Verifier::key));
    if keys(&mut signers.iter().map(|v| v.key())) * 2 > all {
        return Ok(names);
    }
    if let Some(what) = check_keys_origin(note, voter_keys) {
        return Err(what);
    }
    let who = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    Err(format!(
        "the note is not signed by a majority of the {all} voters whose keys you gave; signers: \
         {who}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::Rng;
    use crate::log::records::{Splitter, write_record};
    use cvlan_proto::v1::{CheckpointOpened, Checkpointed, NodeCreated};
    use ed25519_dalek::SigningKey;

    const EPOCH: Epoch = Epoch([7; 16]);
    const TENANTS: [&str; 2] =
        ["11111111-1111-4111-8111-111111111111", "22222222-2222-4222-8222-222222222222"];

    /// A log of `count` events: two tenants interleaved, some cluster events, and attested
    /// checkpoints.
    struct Log {
        events: Vec<Bytes>,
        roots: Vec<Hash>,
    }

    impl Log {
        fn new(count: u64) -> Self {
            let (mut rng, mut tenant_seqs, mut tree) = (Rng(5), [0, 0], CompactRange::default());
            let (mut log, mut opened) =
                (Self { events: Vec::new(), roots: vec![tree.root()] }, None);
            for seq in 1..=count {
                let mut event =
                    Event { seq, command_id: format!("{:032x}", rng.next()), ..Event::default() };
                match (seq % 50, opened) {
                    (20, _) => {
                        let kind = Some(system_event::Kind::CheckpointOpened(CheckpointOpened {}));
                        event.body = Some(Body::System(SystemEvent { kind }));
                        opened = Some(seq);
                    }
                    (25, Some(at)) => {
                        let root = log.roots[at as usize].to_vec();
                        let kind = Some(system_event::Kind::Checkpointed(Checkpointed {
                            seq: at,
                            root,
                            digest: vec![1; 32],
                        }));
                        event.body = Some(Body::System(SystemEvent { kind }));
                    }
                    _ => {
                        let tenant = rng.below(5) as usize / 2;
                        if let Some(number) = tenant_seqs.get_mut(tenant) {
                            *number += 1;
                            (event.tenant_seq, event.tenant_id) =
                                (*number, TENANTS[tenant].to_owned());
                        }
                    }
                }
                let bytes = Bytes::from(event.encode_to_vec());
                tree.push(&bytes);
                log.events.push(bytes);
                log.roots.push(tree.root());
            }
            log
        }

        fn head(&self, size: u64) -> TreeHead {
            TreeHead { origin: origin(EPOCH), size, root: self.roots[size as usize] }
        }

        fn note(&self, size: u64, voters: &[u64]) -> String {
            let mut note = Note::new(self.head(size).text());
            voters.iter().for_each(|n| note.sign(&signer(EPOCH, *n), &key(*n)));
            note.to_string()
        }

        fn export(&self, tenant: &str, from: u64, since: &[u64]) -> Vec<ExportRecord> {
            let to = self.events.len() as u64;
            let (tenant_id, note) = (tenant.to_owned(), self.note(to, &[1, 2]));
            let header = ExportHeader {
                epoch: EPOCH.to_string(),
                tenant_id,
                from_seq: from,
                to_seq: to,
                note,
            };
            let (mut exporter, mut out) =
                (Exporter::new(since.to_vec()), vec![record(Kind::Header(header))]);
            for (event, seq) in self.events.iter().zip(1..) {
                let leaf = leaf_hash(event);
                let of = Event::decode(event.clone()).unwrap();
                if seq < from || !tenant.is_empty() && of.tenant_id != tenant {
                    exporter.hide(Seq(seq), leaf, &mut out);
                    continue;
                }
                let decoded = seq.is_multiple_of(2).then_some(of);
                let leaf = Bytes::copy_from_slice(&leaf);
                exporter.show(
                    ExportEvent { event: event.clone(), leaf, redacted: false, decoded },
                    &mut out,
                );
            }
            exporter.end(&mut out);
            out
        }
    }

    fn key(n: u64) -> SigningKey {
        SigningKey::from_bytes(&[n as u8; 32])
    }

    fn voters() -> Vec<Verifier> {
        (1..=3)
            .map(|n| Verifier::new(&signer(EPOCH, n), key(n).verifying_key().as_bytes()).unwrap())
            .collect()
    }

    fn check(records: &[ExportRecord], trusted: &[TreeHead]) -> Result<ExportReport, ExportFault> {
        let from = match &records[0].kind {
            Some(Kind::Header(header)) => header.from_seq,
            _ => 1,
        };
        let mut checker = Checker::new(voters(), trusted.to_vec(), Seq(from));
        records.iter().try_for_each(|record| checker.record(record.clone()))?;
        checker.finish()
    }

    #[test]
    fn export_matches_the_log() {
        let log = Log::new(300);
        for tenant in ["", TENANTS[0], TENANTS[1]] {
            for from in [1, 2, 77, 256, 300] {
                let trusted =
                    [log.head(1), log.head(100), log.head(100), log.head(129), log.head(300)];
                let export = log.export(tenant, from, &[1, 100, 129]);
                let report = check(&export, &trusted)
                    .unwrap_or_else(|e| panic!("{tenant} from {from}: {e}"));
                assert_eq!((report.to, report.root, report.trusted), (Seq(300), log.roots[300], 5));
                assert_eq!(report.events + report.hidden, 300);
                assert_eq!(report.signers.unwrap().len(), 2);
                assert_eq!(report.checkpoints > 0, tenant.is_empty() && from < 271, "{from}");
            }
        }
        // Few hashes for many events: 300 = 256 + 32 + 8 + 4, of which the last is shown.
        assert_eq!(log.export("", 300, &[]).len(), 1 + 5 + 1 + 1);
        let mut checker = Checker::new(Vec::new(), Vec::new(), Seq(1));
        log.export("", 1, &[]).into_iter().try_for_each(|record| checker.record(record)).unwrap();
        assert_eq!(checker.finish().unwrap().signers, None);
    }

    #[test]
    fn binary_export_round_trips_and_detects_every_bit_flip() {
        let export = Log::new(20).export(TENANTS[0], 1, &[]);
        let mut bytes = [MAGIC.as_slice(), &[FORMAT]].concat();
        export.iter().for_each(|record| write_record(record, &mut bytes));
        let read = |bytes: &[u8]| -> Result<Vec<ExportRecord>, String> {
            let (mut splitter, mut records) = (Splitter::new(MAGIC, FORMAT), Vec::new());
            splitter.push(bytes);
            while let Some((record, _)) = splitter.next_record()? {
                records.push(record);
            }
            if splitter.is_empty() { Ok(records) } else { Err("truncated".into()) }
        };
        assert_eq!(read(&bytes), Ok(export));
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 1 << (at % 8);
            assert!(read(&bad).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_node_without_a_description_may_be_shown_with_an_empty_one() {
        let created = |description: Option<&str>| {
            let description = description.map(str::to_owned);
            let created = NodeCreated { name: "db".into(), description, ..NodeCreated::default() };
            let kind = Some(node_event::Kind::Created(created.into()));
            Event { body: Some(Body::Node(NodeEvent { kind })), ..Event::default() }
        };
        assert_eq!(as_written(&created(Some(""))), created(None));
        assert_eq!(as_written(&created(Some("x"))), created(Some("x")));
    }

    #[test]
    fn errors_name_the_record_and_event() {
        let log = Log::new(300);
        let (all, one) = (log.export("", 1, &[]), log.export(TENANTS[0], 1, &[]));
        let event =
            |record: &mut ExportRecord, change: &dyn Fn(&mut ExportEvent)| match &mut record.kind {
                Some(Kind::Event(event)) => change(event),
                other => panic!("{other:?}"),
            };
        let header = |record: &mut ExportRecord, change: &dyn Fn(&mut ExportHeader)| {
            match &mut record.kind {
                Some(Kind::Header(header)) => change(header),
                other => panic!("{other:?}"),
            }
        };
        let flip = |event: &mut ExportEvent| {
            let mut bytes = event.event.to_vec();
            let last = bytes.len() - 1;
            bytes[last] ^= 1;
            event.event = bytes.into();
        };
        type Change<'a> = &'a dyn Fn(&mut Vec<ExportRecord>);
        let whole: &[(&str, Option<u64>, Change)] = &[
            ("altered", Some(17), &|r| event(&mut r[17], &flip)),
            ("event 17 is missing", Some(17), &|r| drop(r.remove(17))),
            ("events 17 to 18 are missing", Some(17), &|r| drop(r.drain(17..19))),
            ("found in place of event 18", Some(17), &|r| r.insert(18, r[17].clone())),
            ("event 17 is missing", Some(17), &|r| r.swap(17, 18)),
            ("file is truncated", Some(100), &|r| r.truncate(100)),
            ("events 300 to 300 are missing", Some(300), &|r| drop(r.remove(300))),
            ("after the end record", None, &|r| r.push(r[1].clone())),
            ("duplicate header", None, &|r| r.insert(5, r[0].clone())),
            ("does not start with a header", None, &|r| drop(r.remove(0))),
            ("signed note does not match the export", None, &|r| {
                header(&mut r[0], &|h| h.note = h.note.replace("300", "301"))
            }),
            ("not signed by a majority", None, &|r| {
                header(&mut r[0], &|h| h.note = log.note(300, &[2]))
            }),
            // Like a single voter that rewrites history: the leaf matches, but the root does not.
            ("attests a different root at event 20", Some(25), &|r| {
                event(&mut r[16], &|e| {
                    flip(e);
                    (e.leaf, e.decoded) = (Bytes::copy_from_slice(&leaf_hash(&e.event)), None);
                });
            }),
            ("one of the events 271 to 300", None, &|r| {
                event(&mut r[299], &|e| {
                    flip(e);
                    (e.leaf, e.decoded) = (Bytes::copy_from_slice(&leaf_hash(&e.event)), None);
                });
            }),
        ];
        for (what, seq, change) in whole {
            let mut records = all.clone();
            change(&mut records);
            let fault = check(&records, &[]).expect_err(what);
            assert!(
                fault.what.contains(what) && fault.seq.map(|s| s.0) == *seq,
                "{what}: {fault:?}"
            );
        }
        // The export starts later than requested.
        let mut checker = Checker::new(voters(), Vec::new(), Seq(1));
        let late = log.export("", 2, &[]).remove(0);
        assert!(checker.record(late).unwrap_err().what.contains("--from 2"));
        // The event has a field of a later version. The secret that is missing may be in that field.
        let mut records = all.clone();
        event(&mut records[17], &|e| {
            e.event = [&*e.event, &[0xf8, 0x3f, 1]].concat().into();
            (e.redacted, e.decoded) = (true, None);
        });
        assert_eq!(check(&records, &[]).unwrap_err().code, NEWER);
        let unknown = [all[0].clone(), ExportRecord::default()];
        assert_eq!(check(&unknown, &[]).unwrap_err().code, NEWER);
        // Marked as redacted to evade the check of its bytes. Only events with a secret may be
        // redacted.
        let mut records = all.clone();
        event(&mut records[17], &|e| {
            flip(e);
            (e.redacted, e.decoded) = (true, None);
        });
        assert!(check(&records, &[]).unwrap_err().what.contains("has no secret"));
        // A tenant's event is hidden and all hashes match, but the tenant's sequence number reveals
        // it.
        let shown = one.iter().filter(|r| matches!(r.kind, Some(Kind::Event(_))));
        let third = shown.clone().nth(2).unwrap().clone();
        let Some(Kind::Event(third)) = third.kind else { panic!() };
        let seq = EventHead::decode(third.event.clone()).unwrap().seq;
        let (mut exporter, mut records) = (Exporter::new(Vec::new()), vec![one[0].clone()]);
        for (event, at) in log.events.iter().zip(1..) {
            let of = Event::decode(event.clone()).unwrap();
            let leaf = leaf_hash(event);
            match of.tenant_id == TENANTS[0] && at != seq {
                true => {
                    let leaf = Bytes::copy_from_slice(&leaf);
                    exporter.show(
                        ExportEvent { event: event.clone(), leaf, ..ExportEvent::default() },
                        &mut records,
                    );
                }
                false => exporter.hide(Seq(at), leaf, &mut records),
            }
        }
        exporter.end(&mut records);
        let fault = check(&records, &[]).unwrap_err();
        assert!(fault.what.contains("has sequence number 4, expected 3"), "{fault}");
        // The export contains another tenant's event.
        let mut records = one.clone();
        header(&mut records[0], &|h| h.tenant_id = TENANTS[1].to_owned());
        assert!(check(&records, &[]).unwrap_err().what.contains("belongs to another tenant"));
    }

    #[test]
    fn trusted_head_reveals_truncation_and_rewritten_history() {
        let (log, mut other) = (Log::new(300), Log::new(300));
        let cut = Log { events: log.events[..200].to_vec(), roots: log.roots[..201].to_vec() };
        let fault = check(&cut.export("", 1, &[]), &[log.head(250)]).unwrap_err();
        assert!(
            fault.what.contains("has 250 events, but the export has only 200")
                && fault.seq == Some(Seq(201)),
            "{fault}"
        );
        // All voters collude to replace event 30 and recompute everything after it.
        let mut event = Event::decode(other.events[29].clone()).unwrap();
        event.reason = "another".into();
        other.events[29] = event.encode_to_vec().into();
        let mut tree = CompactRange::default();
        for (event, at) in other.events.iter_mut().zip(1u64..) {
            let mut read = Event::decode(event.clone()).unwrap();
            if let Some(Body::System(SystemEvent {
                kind: Some(system_event::Kind::Checkpointed(c)),
            })) = &mut read.body
            {
                c.root = other.roots[c.seq as usize].to_vec();
                *event = read.encode_to_vec().into();
            }
            tree.push(event);
            other.roots[at as usize] = tree.root();
        }
        let export = other.export("", 1, &[]);
        assert!(check(&export, &[]).is_ok());
        let fault = check(&export, &[log.head(100), log.head(20)]).unwrap_err();
        assert!(
            fault.what.contains("history was rewritten") && fault.what.contains("events 21 to 100"),
            "{fault}"
        );
        let fault = check(&log.export("", 270, &[]), &[log.head(100)]).unwrap_err();
        assert!(fault.what.contains("--since 100"), "{fault}");
        // A note from another cluster is a user error, not a fault of the log.
        for size in [100, 400] {
            let stranger = TreeHead { origin: origin(Epoch([9; 16])), size, root: [9; 32] };
            let fault = check(&log.export("", 1, &[]), &[stranger]).unwrap_err();
            assert!(
                fault.what.contains("your signed note belongs to the log") && fault.seq.is_none(),
                "{fault}"
            );
            assert_eq!(fault.code, "note_of_other_log");
        }
        // So are keys from another cluster, or from before a restore.
        let stranger = signer(Epoch([9; 16]), 1);
        let stranger = Verifier::new(&stranger, key(1).verifying_key().as_bytes()).unwrap();
        let mut checker = Checker::new(vec![stranger], Vec::new(), Seq(1));
        log.export("", 1, &[]).into_iter().try_for_each(|record| checker.record(record)).unwrap();
        let fault = checker.finish().unwrap_err();
        assert!(fault.what.contains("given voter keys belong to the log"), "{fault}");
        assert_eq!(fault.code, "keys_of_other_log");
    }

    /// Existing files must stay readable forever, so any change here needs a new format version.
    #[test]
    fn golden_bytes() {
        let mut bytes = [MAGIC.as_slice(), &[FORMAT]].concat();
        Log::new(60)
            .export(TENANTS[0], 5, &[9])
            .iter()
            .for_each(|record| write_record(record, &mut bytes));
        assert_eq!(
            hex::encode(leaf_hash(&bytes)),
            "e379cf3d8149aea4ca47bcd9922da311060c7f1f70955e530e00278f0acd75ed"
        );
    }

    /// 1,000 random changes, each concealed as well as possible by an attacker with one of three
    /// voter keys.
    #[test]
    fn no_tamper_is_missed_at_scale() {
        let tampers = if std::env::var_os("CVLAN_SOAK").is_some() { 1_000 } else { 150 };
        let log = Log::new(2_000);
        let export = log.export("", 1, &[]);
        let mut rng = Rng(11);
        for n in 0..tampers {
            let mut records = export.clone();
            let last = records.len() - 2;
            let at = 1 + rng.below(last as u64) as usize;
            let to = 1 + rng.below(last as u64) as usize;
            let kind = rng.below(6);
            match kind {
                0 => {
                    let Some(Kind::Event(event)) = &mut records[at].kind else { panic!() };
                    let mut bytes = event.event.to_vec();
                    let byte = rng.below(bytes.len() as u64) as usize;
                    bytes[byte] ^= 1 << rng.below(8);
                    event.event = bytes.into();
                    if rng.below(2) == 0 {
                        (event.leaf, event.decoded) =
                            (Bytes::copy_from_slice(&leaf_hash(&event.event)), None);
                    }
                }
                1 => drop(records.remove(at)),
                2 if at != to => records.swap(at, to),
                3 => {
                    let moved = records.remove(at);
                    records.insert(if to == at { to % last + 1 } else { to }, moved);
                }
                4 | 2 => {
                    // A truncated tail, with a matching end record and a note signed by one voter.
                    let size = rng.below(1_500);
                    let cut = Log {
                        events: log.events[..size as usize].to_vec(),
                        roots: log.roots.clone(),
                    };
                    records = cut.export("", 1, &[]);
                    if let Some(Kind::Header(header)) = &mut records[0].kind
                        && rng.below(2) == 0
                    {
                        header.note = log.note(size, &[3]);
                    }
                }
                _ => {
                    let Some(Kind::Header(header)) = &mut records[0].kind else { panic!() };
                    let mut note = Note::new(
                        TreeHead { root: [rng.below(256) as u8; 32], ..log.head(2_000) }.text(),
                    );
                    note.sign(&signer(EPOCH, 3), &key(3));
                    header.note = note.to_string();
                }
            }
            let found = check(&records, &[log.head(1_500)]);
            assert!(found.is_err(), "tamper {n} of kind {kind} at {at}, {to} was missed");
        }
        assert!(check(&export, &[log.head(1_500)]).is_ok());
    }
}
