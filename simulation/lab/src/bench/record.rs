//! Benchmarks the verification of a log export: its speed, and that it detects every kind of
//! tampering.

use super::replay::LongLog;
use super::write::open;
use super::{Bench, Sample, on_tokio};
use anyhow::{anyhow, ensure};
use bytes::Bytes;
use cvlan_core::Rules;
use cvlan_core::generator::Rng;
use cvlan_core::id::{Epoch, Seq};
use cvlan_core::log::export::{Checker, Exporter, FORMAT, MAGIC, origin, record, signer};
use cvlan_core::log::note::{Note, TreeHead, Verifier};
use cvlan_core::log::records::{Splitter, write_record};
use cvlan_core::log::{CompactRange, leaf_hash};
use cvlan_proto::v1::export_record::Kind;
use cvlan_proto::v1::{ExportEvent, ExportHeader, ExportRecord};
use ed25519_dalek::SigningKey;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

/// Size of the chunks that are verified, as if read from a file.
const CHUNK_BYTES: usize = 1 << 20;
/// Number of events in the export that is tampered with.
const EVENTS: u64 = 100_000;
/// Tampering attempts per round. Three rounds make a thousand.
const TAMPERS: u64 = 334;

fn key(n: u64) -> SigningKey {
    SigningKey::from_bytes(&[n as u8; 32])
}

fn voters(epoch: Epoch) -> Vec<Verifier> {
    (1..=3)
        .filter_map(|n| Verifier::new(&signer(epoch, n), key(n).verifying_key().as_bytes()))
        .collect()
}

/// An export of a log's first events, signed by two of three voters, with its tree head.
struct SignedExport {
    records: Vec<ExportRecord>,
    head: TreeHead,
    half: TreeHead,
    epoch: Epoch,
}

fn note(head: &TreeHead, epoch: Epoch, signers: &[u64]) -> String {
    let mut note = Note::new(head.text());
    signers.iter().for_each(|n| note.sign(&signer(epoch, *n), &key(*n)));
    note.to_string()
}

fn build_export(log: &LongLog, to: u64) -> anyhow::Result<SignedExport> {
    on_tokio(async {
        let member = open::<Rules>(log.dir.path(), false).await?;
        let epoch = member.head().epoch;
        let (mut tree, mut exporter, mut records) =
            (CompactRange::default(), Exporter::new(Vec::new()), Vec::new());
        let head = |tree: &CompactRange| TreeHead {
            origin: origin(epoch),
            size: tree.size(),
            root: tree.root(),
        };
        let mut half = head(&tree);
        while tree.size() < to {
            let page = member.history(Seq(tree.size() + 1), 4096).await?;
            ensure!(!page.is_empty(), "event {} not found on this controller", tree.size() + 1);
            for (_, event) in page.into_iter().take((to - tree.size()) as usize) {
                let leaf = leaf_hash(&event);
                tree.push_hash(leaf);
                let leaf = Bytes::copy_from_slice(&leaf);
                exporter.show(ExportEvent { event, leaf, ..ExportEvent::default() }, &mut records);
                if tree.size() == to / 2 {
                    half = head(&tree);
                }
            }
        }
        member.shutdown().await;
        exporter.end(&mut records);
        let head = head(&tree);
        let header = ExportHeader {
            epoch: epoch.to_string(),
            from_seq: 1,
            to_seq: to,
            note: note(&head, epoch, &[1, 2]),
            ..ExportHeader::default()
        };
        records.insert(0, record(Kind::Header(header)));
        Ok(SignedExport { records, head, half, epoch })
    })
}

/// `export_verify`: events per second on one core, verifying every byte, leaf, number and
/// checkpoint, the root and the signatures.
pub(super) fn verify(bench: &Bench) -> anyhow::Result<Sample> {
    let log = bench.long_log()?;
    let export = build_export(log, log.events)?;
    let mut bytes = [MAGIC.as_slice(), &[FORMAT]].concat();
    export.records.iter().for_each(|record| write_record(record, &mut bytes));
    let started = Instant::now();
    let (mut records, mut checker) = (
        Splitter::new(MAGIC, FORMAT),
        Checker::new(voters(export.epoch), vec![export.half], Seq(1)),
    );
    for chunk in bytes.chunks(CHUNK_BYTES) {
        records.push(chunk);
        while let Some((record, _)) = records.next_record().map_err(|why| anyhow!(why))? {
            checker.record(record)?;
        }
    }
    let report = checker.finish()?;
    let seconds = started.elapsed().as_secs_f64();
    ensure!(report.events == log.events && report.root == export.head.root, "{report:?}");
    let mut keys = log.keys();
    keys.push(("mb_per_s", format!("{:.1}", bytes.len() as f64 / 1e6 / seconds)));
    Ok(Sample::new(log.events as f64 / seconds, keys))
}

/// `export_tampers_noticed`: the number of detected random changes, which must be all of them. Each
/// is disguised as well as one of the three voter keys allows.
pub(super) fn tampers(bench: &Bench) -> anyhow::Result<Sample> {
    static ROUNDS: AtomicU64 = AtomicU64::new(0);
    let export = build_export(bench.long_log()?, EVENTS.min(bench.events()))?;
    let mut rng = Rng(ROUNDS.fetch_add(1, Relaxed));
    let check = |records: &[ExportRecord]| -> anyhow::Result<()> {
        let mut checker = Checker::new(voters(export.epoch), vec![export.half.clone()], Seq(1));
        records.iter().try_for_each(|record| checker.record(record.clone()))?;
        checker.finish()?;
        Ok(())
    };
    check(&export.records)?;
    let mut detected = 0;
    for _ in 0..TAMPERS {
        detected += u64::from(check(&tampered(&export, &mut rng)?).is_err());
    }
    ensure!(detected == TAMPERS, "{} tampered exports were not detected", TAMPERS - detected);
    Ok(Sample::new(
        detected as f64,
        vec![("tampers", TAMPERS.to_string()), ("events", export.head.size.to_string())],
    ))
}

fn tampered(export: &SignedExport, rng: &mut Rng) -> anyhow::Result<Vec<ExportRecord>> {
    let mut records = export.records.clone();
    // Between the header and the end.
    let inner = records.len() as u64 - 2;
    let at = (1 + rng.below(inner)) as usize;
    let to = (1 + (at as u64 + rng.below(inner - 1)) % inner) as usize;
    match rng.below(6) {
        0 => {
            let event = records.get_mut(at).and_then(|record| match &mut record.kind {
                Some(Kind::Event(event)) => Some(event),
                _ => None,
            });
            let event = event.ok_or_else(|| anyhow!("record {at} is not an event"))?;
            let mut bytes = event.event.to_vec();
            let byte = rng.below(bytes.len() as u64) as usize;
            bytes.get_mut(byte).into_iter().for_each(|byte| *byte ^= 1 << rng.below(8));
            event.event = bytes.into();
            if rng.one_in(2) {
                event.leaf = Bytes::copy_from_slice(&leaf_hash(&event.event));
            }
        }
        1 => drop(records.remove(at)),
        2 => records.swap(at, to),
        3 => {
            let moved = records.remove(at);
            records.insert(to, moved);
        }
        4 => {
            // Truncate before the trusted tree head, with a matching header and end record, signed
            // by one voter.
            let size = rng.below(export.half.size).max(1);
            let mut tree = CompactRange::default();
            records.truncate(size as usize + 1);
            for record in &records {
                if let Some(Kind::Event(event)) = &record.kind {
                    tree.push(&event.event);
                }
            }
            let head = TreeHead { origin: origin(export.epoch), size, root: tree.root() };
            if let Some(ExportRecord { kind: Some(Kind::Header(header)) }) = records.first_mut() {
                (header.to_seq, header.note) = (size, note(&head, export.epoch, &[3]));
            }
            records.push(record(Kind::End(cvlan_proto::v1::ExportEnd { events: size, hidden: 0 })));
        }
        _ => {
            // The right root or a wrong one, signed by one of the three voters.
            let root = if rng.one_in(2) { export.head.root } else { rng.bytes() };
            let head = TreeHead { root, ..export.head.clone() };
            if let Some(ExportRecord { kind: Some(Kind::Header(header)) }) = records.first_mut() {
                header.note = note(&head, export.epoch, &[3]);
            }
        }
    }
    Ok(records)
}
