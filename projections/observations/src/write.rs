//! Merges observations into their rows. A row that gains nothing keeps its position, so an echo between controllers ends.

use crate::codec::{self, Frame};
use crate::erasure::Erasures;
use crate::node_numbers::NodeNumbers;
use crate::report::{Names, Report, hour_of};
use crate::store::{
    Error, FLOWS, LOGIN, POSITION_STEP, Result, SUBJECT, Store, collect_rows, execute, floor_ms,
    head, message, number, number_or_zero, raise_floor, signed,
};
use crate::time::{DAY_MS, Window, millis};
use crate::timeline::Timeline;
use cvlan_base::flows::{End, Family, HOUR_MS, LOSS_LIMIT};
use cvlan_base::id::{NodeId, TenantId};
use cvlan_proto::v1::observation::Kind;
use cvlan_proto::{Message, v1};
use rusqlite::Connection;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

/// Maximum size of one node's reports for an hour. It keeps a faulty agent from displacing its tenant's history.
const HOUR_BYTES_MAX: u64 = 2 << 20;
/// What each run counts toward that limit, which thus also bounds their number.
const RUN_BYTES: u32 = 2048;
/// The size of a row's other columns and of its index entry.
pub(crate) const ROW_BYTES: u32 = 128;
/// The run of the losses that controllers record.
pub(crate) const CONTROLLER_RUN: u64 = 0;

/// How far another controller's store has been fetched.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub member: u64,
    pub position: u64,
    /// As in `ObservationPage`.
    pub evicted_before_ms: BTreeMap<String, u64>,
}

/// A controller's statement that a node's records of this time are incomplete.
pub fn loss_report(cause: &str, time: Window, connections: u64) -> v1::FlowReport {
    let Window { since_ms, until_ms } = time;
    v1::FlowReport {
        run: CONTROLLER_RUN,
        hour: (until_ms / HOUR_MS) as u32,
        records: Vec::new(),
        losses: vec![v1::FlowLoss { cause: cause.to_owned(), since_ms, until_ms, connections }],
    }
}

impl Store {
    /// Stores all items durably, or none. Returns a position that includes them.
    pub fn write(&self, items: &[v1::Observation]) -> Result<u64> {
        self.write_fetched(items, &[])
    }

    /// Also records the positions in the stores that the items came from.
    pub fn write_fetched(&self, items: &[v1::Observation], sources: &[Fetched]) -> Result<u64> {
        let mut db = self.writer.lock();
        self.number_nodes(&mut db, items)?;

        let transaction = db.transaction()?;
        let nodes = self.nodes.read();
        let erasures = self.erasures.read();
        let head = head(&transaction)?;
        let mut merge = Merge {
            db: &transaction,
            nodes: &nodes,
            head,
            next: head.max(self.opened_us) + POSITION_STEP,
            store: self,
            erasures: &erasures,
            timelines: BTreeMap::new(),
        };
        items.iter().try_for_each(|item| merge.observation(item))?;
        sources.iter().try_for_each(|source| merge.source(source))?;

        let Merge { head, timelines, .. } = merge;
        execute(&transaction, "UPDATE head SET position = ?1 WHERE position < ?1", [signed(head)])?;
        transaction.commit()?;
        self.timelines.write().extend(timelines);
        Ok(head)
    }

    /// The position up to which another controller's store has been fetched.
    pub fn fetched(&self, member: u64) -> Result<u64> {
        let sql = "SELECT position FROM sources WHERE member = ?";
        self.read(|db| number_or_zero(db, sql, [signed(member)]))
    }

    /// Commits the numbers of new nodes first, so that no reader meets an unknown one.
    fn number_nodes(&self, db: &mut Connection, items: &[v1::Observation]) -> Result<()> {
        let new: BTreeSet<_> = {
            let nodes = self.nodes.read();
            items.iter().flat_map(named_nodes).filter(|id| !nodes.contains(*id)).collect()
        };

        let transaction = db.transaction()?;
        let mut numbered = Vec::new();
        for id in new {
            execute(&transaction, "INSERT INTO nodes (id) VALUES (?)", [id.0.as_bytes()])?;
            numbered.push((id, transaction.last_insert_rowid() as u32));
        }
        transaction.commit()?;
        numbered.into_iter().for_each(|(id, number)| self.nodes.write().insert(id, number));
        Ok(())
    }
}

fn named_nodes(item: &v1::Observation) -> impl Iterator<Item = NodeId> {
    let report = match &item.kind {
        Some(Kind::Flows(flows)) => flows.report.as_ref(),
        _ => None,
    };
    let records = report.into_iter().flat_map(|report| &report.records);
    let ends = records.flat_map(|record| [&record.initiator, &record.responder]);
    ends.filter_map(|end| match End::parse(end)? {
        End::Node(id) => Some(id),
        End::Address(_) | End::Internet => None,
    })
}

/// The identity of a row.
#[derive(Clone, Copy)]
struct RowKey<'k> {
    kind: u8,
    tenant: TenantId,
    time_ms: u64,
    key: &'k [u8],
}

struct StoredRow {
    position: u64,
    data: Vec<u8>,
}

struct Merge<'t> {
    db: &'t Connection,
    nodes: &'t NodeNumbers,
    /// The positions of the last change, and of the next.
    head: u64,
    next: u64,
    store: &'t Store,
    erasures: &'t Erasures,
    /// Those that this transaction has changed.
    timelines: BTreeMap<TenantId, Timeline>,
}

impl Merge<'_> {
    fn observation(&mut self, item: &v1::Observation) -> Result<()> {
        let tenant = TenantId(Uuid::from_slice(&item.tenant_id).unwrap_or_default());
        match &item.kind {
            _ if self.erasures.has_tenant(tenant) => Ok(()),
            Some(Kind::Login(login)) if self.erasures.has_user(tenant, &login.user_id) => Ok(()),
            Some(Kind::Flows(flows)) => self.flows(tenant, flows),
            Some(Kind::Login(login)) => self.login(tenant, login),
            Some(Kind::Subject(subject)) => self.subject(tenant, subject),
            // A kind of a later version.
            None => Ok(()),
        }
    }

    fn login(&mut self, tenant: TenantId, login: &v1::LoginRecord) -> Result<()> {
        let time_ms = millis(login.first_at);
        let row = RowKey { kind: LOGIN, tenant, time_ms, key: login.id.as_bytes() };
        let stored = self.get(row)?.map(|it| message::<v1::LoginRecord>(&it.data)).transpose()?;
        if stored.is_none_or(|stored| stored.count < login.count) {
            self.put(row, &login.encode_to_vec())?;
        }
        Ok(())
    }

    fn subject(&mut self, tenant: TenantId, subject: &v1::FlowSubject) -> Result<()> {
        let row = RowKey { kind: SUBJECT, tenant, time_ms: subject.since_ms, key: &subject.key };
        let subject = self.erasures.anonymise(tenant, subject).unwrap_or_else(|| subject.clone());
        // The oldest store knows most. Beyond that, any order would do, as long as all controllers use it.
        let rank = |it: &v1::FlowSubject| (Reverse(it.lost_until_ms), it.encode_to_vec());
        let stored = self.get(row)?.map(|it| message::<v1::FlowSubject>(&it.data)).transpose()?;
        if stored.is_none_or(|stored| rank(&stored) < rank(&subject)) {
            self.put(row, &subject.encode_to_vec())?;
            self.change_day(row, 0)?;
            let timeline =
                self.timelines.entry(tenant).or_insert_with(|| self.store.timeline(tenant));
            timeline.insert(Arc::new(subject));
        }
        Ok(())
    }

    fn flows(&mut self, tenant: TenantId, flows: &v1::ObservedFlows) -> Result<()> {
        let Some(report) = &flows.report else { return Ok(()) };
        let Ok(reporter) = Uuid::from_slice(&flows.reporter) else { return Ok(()) };
        let hour = hour_of(report);
        if hour.since_ms < floor_ms(self.db, tenant)? {
            return Ok(());
        }

        let sql = "SELECT sum(length(data) + ?) FROM observations
                   WHERE kind = 1 AND tenant = ? AND time_ms = ? AND key BETWEEN ? AND ?";
        let [first, last] = [0, u64::MAX].map(|run| report_key(reporter, run));
        let params = (RUN_BYTES, tenant.0.as_bytes(), signed(hour.since_ms), first, last);
        let is_gap = report.run == CONTROLLER_RUN && report.records.is_empty();
        match is_gap || number_or_zero(self.db, sql, params)? < HOUR_BYTES_MAX {
            true => self.report(tenant, reporter, report),
            false => self.report(tenant, reporter, &loss_report(LOSS_LIMIT, hour, 0)),
        }
    }

    fn report(&mut self, tenant: TenantId, reporter: Uuid, new: &v1::FlowReport) -> Result<()> {
        let period = hour_of(new);
        let key = report_key(reporter, new.run);
        let row = RowKey { kind: FLOWS, tenant, time_ms: period.since_ms, key: &key };
        let stored = self.get(row)?;
        let mut report = match &stored {
            Some(StoredRow { position, data }) => {
                codec::decode(data, Frame { period, position: *position }).ok_or(Error::Damaged)?
            }
            None => Report::default(),
        };
        let timeline =
            self.timelines.get(&tenant).cloned().unwrap_or_else(|| self.store.timeline(tenant));
        if !report.merge(new, Names { nodes: self.nodes, timeline: &timeline }, self.next) {
            return Ok(());
        }

        let data = codec::encode(&report, Frame { period, position: self.next });
        self.put(row, &data)?;
        report.losses.iter().try_for_each(|loss| self.index_loss(row, loss))?;
        let size = |data: &[u8]| data.len() as i64 + i64::from(ROW_BYTES);
        self.change_day(row, size(&data) - stored.map_or(0, |stored| size(&stored.data)))
    }

    fn index_loss(&self, row: RowKey, loss: &v1::FlowLoss) -> Result<()> {
        let params = (
            row.tenant.0.as_bytes(),
            signed(row.time_ms),
            row.key,
            &loss.cause,
            signed(loss.since_ms),
            signed(loss.until_ms),
            signed(loss.connections),
        );
        execute(self.db, "REPLACE INTO losses VALUES (?, ?, ?, ?, ?, ?, ?)", params)
    }

    /// A store that never had the flows which its source has removed must report the same gap.
    fn source(&self, source: &Fetched) -> Result<()> {
        for (tenant, floor_ms) in &source.evicted_before_ms {
            let tenant = TenantId::of(tenant);
            let sql =
                "SELECT 1 FROM observations WHERE kind = 1 AND tenant = ? AND time_ms < ? LIMIT 1";
            if number_or_zero(self.db, sql, (tenant.0.as_bytes(), signed(*floor_ms)))? == 0 {
                raise_floor(self.db, tenant, *floor_ms)?;
            }
        }
        let params = (signed(source.member), signed(source.position));
        execute(self.db, "REPLACE INTO sources VALUES (?, ?)", params)
    }

    fn get(&self, row: RowKey) -> Result<Option<StoredRow>> {
        // Without INDEXED BY, the partial index makes SQLite plan again for each bound kind.
        let sql = "SELECT position, data FROM observations INDEXED BY identities
                   WHERE kind = ? AND tenant = ? AND time_ms = ? AND key = ?";
        let params = (row.kind, row.tenant.0.as_bytes(), signed(row.time_ms), row.key);
        let mut found = collect_rows(self.db, sql, params, |row| {
            Ok(StoredRow { position: number(row, 0)?, data: row.get(1)? })
        })?;
        Ok(found.pop())
    }

    fn put(&mut self, row: RowKey, data: &[u8]) -> Result<()> {
        self.head = self.next;
        self.next += POSITION_STEP;
        let RowKey { kind, tenant, time_ms, key } = row;
        let params = (signed(self.head), kind, tenant.0.as_bytes(), signed(time_ms), key, data);
        execute(self.db, "REPLACE INTO observations VALUES (?, ?, ?, ?, ?, ?)", params)
    }

    /// Counts the row's growth, and outdates the summaries of its day.
    fn change_day(&self, row: RowKey, bytes: i64) -> Result<()> {
        let sql = "INSERT INTO days (tenant, time_ms, bytes, changed) VALUES (?1, ?2, ?3, 1)
                   ON CONFLICT DO UPDATE SET bytes = bytes + ?3, changed = changed + 1";
        let day = Window::period(row.time_ms, DAY_MS);
        execute(self.db, sql, (row.tenant.0.as_bytes(), signed(day.since_ms), bytes))
    }
}

/// Returns true for the key of a report or summary that has only IPv6.
pub(crate) fn is_ipv6_key(key: &[u8]) -> bool {
    let run = key.get(size_of::<Uuid>()..).and_then(|run| run.try_into().ok());
    run.and_then(|run| Family::of_run(u64::from_be_bytes(run))) == Some(Family::Ipv6)
}

pub(crate) fn report_key(reporter: Uuid, run: u64) -> Vec<u8> {
    [&reporter.as_bytes()[..], &run.to_be_bytes()].concat()
}
