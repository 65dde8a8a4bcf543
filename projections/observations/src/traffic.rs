//! Sums a tenant's reports into conversations.

use crate::codec::{self, Frame};
use crate::conversation::Conversation;
use crate::describe::{Gap, Party, flow};
use crate::overlap::remove_overlaps;
use crate::parties::Parties;
use crate::record::{Counters, Record, Service, StoredEnd, Vantage, end_of_second};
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

/// What a party may be in a selected conversation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Roles {
    pub is_source: bool,
    pub is_destination: bool,
    /// At least one end needs this.
    pub is_involved: bool,
}

/// Selects conversations.
pub trait Selection {
    fn roles(&self, _party: &Party) -> Roles {
        Roles { is_source: true, is_destination: true, is_involved: true }
    }

    /// `rule` looks up the name of the deciding rule.
    fn accepts(&self, _service: Service, _is_denied: bool, _rule: &dyn Fn() -> String) -> bool {
        true
    }

    /// Called for each report, so that a long query can be paused.
    fn yield_point(&self) {}
}

pub struct Everything;

impl Selection for Everything {}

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
    conversations: usize,
    omitted: Option<Window>,
}

struct Scan<'s> {
    window: Window,
    selection: &'s dyn Selection,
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
        let cvlan = self.parties.cvlan_of(reporter, period.until_ms);
        let mut share = self.shares.get(&reporter).copied().unwrap_or_default();

        let frame = Frame { period, position: number(row, 0)? };
        codec::visit(blob(row, 3)?, frame, |record| {
            if self.is_selected(record, cvlan) && self.add(record, cvlan, &mut share).is_none() {
                share.omitted = Some(record.time.hull(share.omitted.unwrap_or(record.time)));
            }
        })
        .ok_or(Error::Damaged)?;
        self.shares.insert(reporter, share);
        Ok(())
    }

    #[inline]
    fn is_selected(&mut self, record: &Record, cvlan: CvlanId) -> bool {
        let key = &record.key;
        let at_ms = record.named_at_ms();
        let to = self.roles_of(key.to, cvlan, at_ms);
        if !to.is_destination || record.time.intersection(self.window).is_none() {
            return false;
        }
        let from = self.roles_of(key.from, cvlan, at_ms);
        let rule = || self.parties.timeline.rule_name(key.rule, key.is_denied, at_ms);
        from.is_source
            && (from.is_involved || to.is_involved)
            && self.selection.accepts(key.service, key.is_denied, &rule)
    }

    #[inline]
    fn roles_of(&mut self, end: StoredEnd, cvlan: CvlanId, at_ms: u64) -> Roles {
        let Some(index) = self.parties.node(end, at_ms) else {
            return self.selection.roles(&Parties::external(end, cvlan));
        };
        while let Some(party) = self.parties.all.get(self.roles.len()) {
            self.roles.push(self.selection.roles(party));
        }
        self.roles.get(index as usize).copied().unwrap_or_default()
    }

    /// Returns `None` if the conversation is new, and beyond a limit.
    fn add(&mut self, record: &Record, cvlan: CvlanId, share: &mut Share) -> Option<()> {
        let has_capacity = self.conversations.len() < CONVERSATIONS_MAX
            && share.conversations < REPORTER_CONVERSATIONS_MAX;
        let mut party = |end| {
            self.parties.node(end, record.named_at_ms()).or_else(|| {
                let party = Parties::external(end, cvlan);
                if has_capacity { Some(self.parties.add(party)) } else { self.parties.find(&party) }
            })
        };
        let from = party(record.key.from)?;
        let to = party(record.key.to)?;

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
