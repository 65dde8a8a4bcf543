//! Sums a tenant's reports into conversations.

use crate::codec::{self, Frame};
use crate::conversation::Conversation;
use crate::describe::{Gap, Party, flow};
use crate::overlap::remove_overlaps;
use crate::parties::Parties;
use crate::record::{Counters, Record, Service, StoredEnd, Vantage, end_of_second};
use crate::selection::{Prefilter, Roles, Selection};
use crate::store::{
    Error, Result, Store, blob, collect_rows, floor_ms, for_each_row, number, signed, uuid,
};
use crate::time::{DAY_MS, Window};
use crate::timeline::Timeline;
use cvlan_base::flows::{End, HOUR_MS};
use cvlan_base::id::{CvlanId, NodeId, TenantId};
use cvlan_proto::v1;
use foldhash::HashMap;
use rusqlite::{Connection, Row};
use uuid::Uuid;

/// Maximum number of conversations in a result, and of those that one reporter contributes. The rest is a gap.
const CONVERSATIONS_MAX: usize = 1_000_000;
const REPORTER_CONVERSATIONS_MAX: usize = 200_000;
const GAP_QUERY_LIMIT: &str = "query_limit";

pub struct Traffic {
    pub parties: Vec<Party>,
    /// In no particular order.
    pub conversations: Vec<Conversation>,
    /// One for each reporter and cause, from its first loss to its last. A selection does not apply to them.
    pub gaps: Vec<Gap>,
    /// Earlier flows were removed.
    pub floor_ms: u64,
    pub timeline: Timeline,
}

impl Traffic {
    pub fn party(&self, index: usize) -> &Party {
        static UNKNOWN: Party =
            Party { end: End::Internet, cvlan: CvlanId(Uuid::nil()), then: None, last: None };
        self.parties.get(index).unwrap_or(&UNKNOWN)
    }

    pub fn flow(&self, it: &Conversation) -> v1::Flow {
        let time = Window { since_ms: it.first_ms, until_ms: it.last_ms };
        let sums = Vantage::ALL.into_iter().zip(it.sums);
        let reporters = sums.filter(|(_, sum)| *sum != Counters::default());
        v1::Flow {
            from: Some(self.party(it.from).to_proto()),
            to: Some(self.party(it.to).to_proto()),
            rule: self.timeline.rule_name(it.rule, it.is_denied, end_of_second(it.last_ms)),
            reported_by: reporters.map(|(vantage, _)| vantage.as_str().to_owned()).collect(),
            ..flow(it.service, it.is_denied, it.counters, time)
        }
    }
}

impl Store {
    /// The conversations with packets in the window. A record that straddles a bound counts with its whole hour.
    pub fn traffic(
        &self,
        tenant: TenantId,
        window: Window,
        selection: &dyn Selection,
    ) -> Result<Traffic> {
        let mut scan = Scan {
            window: Window { since_ms: Window::period(window.since_ms, 1000).since_ms, ..window },
            selection,
            prefilter: Prefilter::new(selection),
            parties: Parties::new(self, tenant),
            roles: Vec::new(),
            indexes: HashMap::default(),
            conversations: Vec::new(),
            shares: HashMap::default(),
        };
        self.read(|db| {
            scan.days(db, tenant)?;
            remove_overlaps(&mut scan.conversations, &scan.parties.all);
            let mut gaps = losses(db, tenant, window)?;
            gaps.extend(scan.shares.iter().filter_map(|(reporter, share)| {
                let cause = GAP_QUERY_LIMIT.to_owned();
                Some(Gap { reporter: *reporter, cause, time: share.omitted?, connections: 0 })
            }));
            Ok(Traffic {
                parties: scan.parties.all,
                conversations: scan.conversations,
                gaps,
                floor_ms: floor_ms(db, tenant)?,
                timeline: scan.parties.timeline,
            })
        })
    }
}

fn losses(db: &Connection, tenant: TenantId, window: Window) -> Result<Vec<Gap>> {
    let sql = "SELECT substr(key, 1, 16), cause, min(since_ms), max(until_ms), CAST(total(connections) AS INTEGER)
               FROM losses WHERE tenant = ? AND until_ms >= ? AND since_ms <= ? GROUP BY 1, 2";
    let params = (tenant.0.as_bytes(), signed(window.since_ms), signed(window.until_ms));
    collect_rows(db, sql, params, |row| {
        let time = Window { since_ms: number(row, 2)?, until_ms: number(row, 3)? };
        Ok(Gap {
            reporter: NodeId(uuid(row, 0)?),
            cause: row.get(1)?,
            time: time.intersection(window).unwrap_or(window),
            connections: number(row, 4)?,
        })
    })
}

/// What one reporter has contributed to a result.
#[derive(Clone, Copy, Default)]
struct Share {
    /// A node never changes its CVLAN.
    cvlan: CvlanId,
    conversations: usize,
    omitted: Option<Window>,
}

/// An end of a record, at the record's time.
struct NamedEnd {
    /// The index of its party, if it was a node.
    node: Option<u32>,
    roles: Roles,
}

struct Scan<'s> {
    window: Window,
    selection: &'s dyn Selection,
    prefilter: Prefilter<'s>,
    parties: Parties<'s>,
    /// Those of each party.
    roles: Vec<Roles>,
    indexes: HashMap<(u32, u32, Service, bool), u32>,
    conversations: Vec<Conversation>,
    shares: HashMap<NodeId, Share>,
}

impl Scan<'_> {
    /// The newest day comes first, so that a limit omits the oldest.
    fn days(&mut self, db: &Connection, tenant: TenantId) -> Result<()> {
        let tenant = tenant.0.as_bytes();
        let sql = "SELECT time_ms, summarised = changed FROM days WHERE tenant = ? ORDER BY 1 DESC";
        for_each_row(db, sql, [tenant], |row| {
            let day = Window::period(number(row, 0)?, DAY_MS);
            let Some(part) = day.intersection(self.window) else { return Ok(()) };
            let (length_ms, sql) = match part == day && row.get(1)? {
                true => (
                    DAY_MS,
                    "SELECT 0, time_ms, key, data FROM summaries WHERE tenant = ? AND time_ms BETWEEN ? AND ?",
                ),
                false => (
                    HOUR_MS,
                    "SELECT position, time_ms, key, data FROM observations
                     WHERE kind = 1 AND tenant = ? AND time_ms BETWEEN ? AND ?",
                ),
            };
            let first = Window::period(part.since_ms, length_ms);
            let params = (tenant, signed(first.since_ms), signed(part.until_ms));
            for_each_row(db, sql, params, |row| self.report(row, length_ms))
        })
    }

    fn report(&mut self, row: &Row, length_ms: u64) -> Result<()> {
        self.selection.yield_point();
        let period = Window::period(number(row, 1)?, length_ms);
        let reporter = NodeId(uuid(row, 2)?);
        let first = || Share { cvlan: self.parties.cvlan_of(reporter), ..Share::default() };
        let mut share = *self.shares.entry(reporter).or_insert_with(first);
        let cvlan = share.cvlan;
        let data = blob(row, 3)?;
        let is_wanted =
            codec::any_key(data, |key| self.prefilter.may_select(key, cvlan, &self.parties));
        if !is_wanted.ok_or(Error::Damaged)? {
            return Ok(());
        }

        let frame = Frame { period, position: number(row, 0)? };
        codec::visit(data, frame, |record| {
            if let Some(ends) = self.select(record, cvlan)
                && self.add(record, ends, &mut share).is_none()
            {
                share.omitted = Some(record.time.hull(share.omitted.unwrap_or(record.time)));
            }
        })
        .ok_or(Error::Damaged)?;
        self.shares.insert(reporter, share);
        Ok(())
    }

    /// Returns the initiator and the responder of a selected record.
    #[inline]
    fn select(&mut self, record: &Record, cvlan: CvlanId) -> Option<[NamedEnd; 2]> {
        let key = &record.key;
        let at_ms = record.named_at_ms();
        let to = self.name(key.to, cvlan, at_ms);
        if !to.roles.is_destination || record.time.intersection(self.window).is_none() {
            return None;
        }
        let from = self.name(key.from, cvlan, at_ms);
        let rule = || self.parties.timeline.rule_name(key.rule, key.is_denied, at_ms);
        let is_selected = Roles::select(from.roles, to.roles)
            && self.selection.accepts(key.service, key.is_denied, &rule);
        is_selected.then_some([from, to])
    }

    #[inline(always)]
    fn name(&mut self, end: StoredEnd, cvlan: CvlanId, at_ms: u64) -> NamedEnd {
        let Some(index) = self.parties.node(end, at_ms) else {
            let roles = self.selection.roles(&Parties::external(end, cvlan));
            return NamedEnd { node: None, roles };
        };
        while let Some(party) = self.parties.all.get(self.roles.len()) {
            self.roles.push(self.selection.roles(party));
        }
        let roles = self.roles.get(index as usize).copied().unwrap_or_default();
        NamedEnd { node: Some(index), roles }
    }

    /// Returns `None` if the conversation is new, and beyond a limit.
    fn add(&mut self, record: &Record, [from, to]: [NamedEnd; 2], share: &mut Share) -> Option<()> {
        let has_capacity = self.conversations.len() < CONVERSATIONS_MAX
            && share.conversations < REPORTER_CONVERSATIONS_MAX;
        let mut external = |end| {
            let party = Parties::external(end, share.cvlan);
            if has_capacity { Some(self.parties.add(party)) } else { self.parties.find(&party) }
        };
        let from = from.node.or_else(|| external(record.key.from))?;
        let to = to.node.or_else(|| external(record.key.to))?;

        let key = (from, to, record.key.service, record.key.is_denied);
        let index = match self.indexes.get(&key) {
            Some(index) => *index as usize,
            None if has_capacity => {
                share.conversations += 1;
                self.indexes.insert(key, self.conversations.len() as u32);
                self.conversations.push(Conversation {
                    from: from as usize,
                    to: to as usize,
                    service: record.key.service,
                    is_denied: record.key.is_denied,
                    counters: Counters::default(),
                    first_ms: u64::MAX,
                    last_ms: 0,
                    rule: 0,
                    sums: Default::default(),
                });
                self.conversations.len() - 1
            }
            None => return None,
        };
        self.conversations.get_mut(index)?.add(record);
        Some(())
    }
}
