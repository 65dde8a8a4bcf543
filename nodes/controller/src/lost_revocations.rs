//! `cvlan-api restore --newer`: lists the revocations that followed a backup. The file is not verified, and changes nothing.

use anyhow::{Context as _, anyhow, ensure};
use cvlan_core::change::LedgerGap;
use cvlan_core::log::export::{FORMAT, MAGIC};
use cvlan_core::log::records::Splitter;
use cvlan_core::machine::StateMachine as _;
use cvlan_core::rules::{LedgerReplay, effects, tenant_of};
use cvlan_core::settings::{LostRestrictions, revived_tokens};
use cvlan_core::state::ledger::EntryKind;
use cvlan_core::{Rules, State};
use cvlan_describe::sentence::{Names, plain_text};
use cvlan_proto::v1::{
    CvlanEvent, Event, ExportRecord, UserEvent, cvlan_event, event::Body, export_record::Kind,
    user_event,
};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;

/// Maximum length of a line: an event of 4 MiB, both encoded and decoded.
const LINE_MAX: u64 = 32 << 20;

pub fn check_readable(path: &Path) -> anyhow::Result<()> {
    let mut count = 0_u64;
    read_events(path, &mut |_| count += 1)
        .with_context(|| format!("--newer {}", path.display()))?;
    ensure!(count > 0, "--newer {}: the file has no events", path.display());
    Ok(())
}

/// Returns the lines to print. `backup` is the state after event `backup_seq`.
pub fn list(path: &Path, backup: State, backup_seq: u64) -> anyhow::Result<Vec<String>> {
    let mut replay = LedgerReplay::new(backup.clone(), LedgerGap::Entries);
    let mut revocations = BTreeSet::new();
    let Extent { last, missing } = read_later(path, backup_seq, &mut |event| {
        revocations.extend(disabling_of_deleted_user(replay.state(), event));
        replay.apply(event);
    })?;
    let newest = replay.state();
    let entries = newest.tenants.values().flat_map(|tenant| tenant.ledger.iter());
    revocations.extend(entries.filter(|it| it.is_revocation()).map(|it| it.seq.0));
    let mut restrictions = LostRestrictions::new(newest, &backup);
    let tokens = revived_tokens(newest, &backup);
    let apps = signed_out_apps(newest, &backup);

    let mut state = backup;
    let mut candidates = Vec::new();
    read_later(path, backup_seq, &mut |event| {
        let before = state.clone();
        Rules::apply(&mut state, event);
        let is_revocation = effects(event).is_final_revocation
            || revocations.contains(&event.seq)
            || changes_range(event);
        if restrictions.observe(&before, event, &state) || is_revocation {
            candidates.push((event.seq, is_revocation, describe(&[&before, &state], event)));
        }
    })?;

    let standing = restrictions.events();
    let lost = candidates
        .into_iter()
        .filter(|(seq, is_revocation, _)| *is_revocation || standing.contains(seq));
    let mut lines: Vec<_> = lost.map(|(.., text)| format!("repeat      {text}")).collect();
    for (tenant, id) in tokens {
        let tenant = newest.tenants.get(&tenant).map_or("", |it| &it.record.slug);
        lines.push(format!(
            "repeat      token {id} in {tenant}: a lost or disabled node used it, and could again; run `cvlanctl token delete {id}`"
        ));
    }
    lines.push(format!("lost        {} to repeat, up to event {last}", lines.len()));
    lines.extend(apps);
    lines.extend((missing > 0).then(|| {
        format!(
            "WARNING     the file lacks {missing} of those events, so the list may be incomplete"
        )
    }));
    Ok(lines)
}

/// Later restrictions and devices' files may have the new addresses.
fn changes_range(event: &Event) -> bool {
    let Some(Body::Cvlan(CvlanEvent { kind: Some(cvlan_event::Kind::Updated(updated)) })) =
        &event.body
    else {
        return false;
    };
    updated.ipv4_cidr.is_some() || updated.ipv6_cidr.is_some()
}

/// One line for each app whose key the backup lacks.
fn signed_out_apps(newest: &State, backup: &State) -> Vec<String> {
    let mut lines = Vec::new();
    for tenant in newest.tenants.values() {
        let apps = tenant.nodes.values().filter(|it| it.is_app() && !it.is_logged_out());
        let unknown = apps.filter(|node| {
            node.app()
                .is_some_and(|app| backup.app_by_keys(&app.machine_key, &node.wg_key).is_none())
        });
        lines.extend(unknown.map(|app| {
            format!(
                "log in      app {} in {} has logged in since the backup, and must do so again",
                app.name, tenant.record.slug
            )
        }));
    }
    lines
}

/// A deletion keeps a provider's user out only after a disabling, so both have to be repeated.
fn disabling_of_deleted_user(before: &State, event: &Event) -> Option<u64> {
    let Some(Body::User(UserEvent { kind: Some(user_event::Kind::Deleted(deleted)) })) =
        &event.body
    else {
        return None;
    };
    let ledger = &before.tenants.get(&tenant_of(event))?.ledger;
    Some(
        ledger
            .of_kind(&deleted.user_id, EntryKind::UserDisabled)
            .iter()
            .min_by_key(|it| it.is_from_provider())?
            .seq
            .0,
    )
}

struct Extent {
    last: u64,
    /// Number of events before it that the file lacks.
    missing: u64,
}

/// Visits the events after `last` once each, because a sink may repeat them.
fn read_later(path: &Path, last: u64, visit: &mut dyn FnMut(&Event)) -> anyhow::Result<Extent> {
    let mut extent = Extent { last, missing: 0 };
    read_events(path, &mut |event| {
        if event.seq > extent.last {
            extent.missing += event.seq - extent.last - 1;
            extent.last = event.seq;
            visit(&event);
        }
    })?;
    Ok(extent)
}

fn describe(states: &[&State], event: &Event) -> String {
    let tenant = states
        .iter()
        .find_map(|state| state.tenants.get(&tenant_of(event)))
        .map_or("the cluster", |it| &it.record.slug);
    let actor = event.actor.clone().unwrap_or_default();
    let author = if actor.name.is_empty() { actor.kind } else { actor.name };
    let reason =
        if event.reason.is_empty() { String::new() } else { format!(", reason: {}", event.reason) };
    let text = format!(
        "event {} in {tenant}: {}; by {author}{reason}",
        event.seq,
        plain_text(&Names::describe_in(states, event))
    );
    text.replace(char::is_control, " ")
}

fn read_events(path: &Path, visit: &mut dyn FnMut(Event)) -> anyhow::Result<()> {
    let mut file = BufReader::new(File::open(path)?);
    if file.fill_buf()?.starts_with(MAGIC) {
        return read_binary_export(file, visit);
    }

    let mut line = String::new();
    for number in 1_u64.. {
        line.clear();
        let unreadable = || {
            format!(
                "line {number} is neither an event nor a record of an export; the file must have \
                 one JSON object per line, in UTF-8"
            )
        };
        if file.by_ref().take(LINE_MAX).read_line(&mut line).with_context(unreadable)? == 0 {
            break;
        }
        match line.trim_start_matches('\u{feff}').trim() {
            "" => {}
            text => match serde_json::from_str::<ExportRecord>(text) {
                Ok(record) if record.kind.is_some() => visit_record(record, visit)?,
                _ => visit(
                    serde_json::from_str::<Event>(text)
                        .map_err(anyhow::Error::new)
                        .and_then(|it| (it.seq > 0).then_some(it).context("it has no `seq`"))
                        .with_context(unreadable)?,
                ),
            },
        }
    }
    Ok(())
}

fn read_binary_export(
    mut file: BufReader<File>,
    visit: &mut dyn FnMut(Event),
) -> anyhow::Result<()> {
    let mut splitter = Splitter::new(MAGIC, FORMAT);
    while !file.fill_buf()?.is_empty() {
        splitter.push(file.buffer());
        file.consume(file.buffer().len());
        while let Some((record, _)) = splitter.next_record().map_err(|error| anyhow!(error))? {
            visit_record(record, visit)?;
        }
    }
    ensure!(splitter.is_empty(), "the export ends within a record");
    Ok(())
}

fn visit_record(record: ExportRecord, visit: &mut dyn FnMut(Event)) -> anyhow::Result<()> {
    if let Some(Kind::Event(shown)) = record.kind {
        visit(Rules::decode(&shown.event)?);
    }
    Ok(())
}
