//! Sums a tenant's reports into conversations.

use crate::clock::GAP_CLOCK;
use crate::codec::{self, Frame};
use crate::conversation::Conversation;
use crate::describe::{Gap, Party, flow};
use crate::parties::Parties;
use crate::record::{Counters, Record, Service, StoredEnd, Vantage, end_of_second};
use crate::selection::{Prefilter, Roles, Selection};
use crate::store::{
    Error, Result, Store, blob, collect_rows, floor_ms, for_each_row, number, signed, uuid,
};
use crate::time::{DAY_MS, Window, timestamp};
use crate::timeline::Timeline;
use crate::write::is_ipv6_key;
use cvlan_base::flows::{End, Family, HOUR_MS};
use cvlan_base::id::{CvlanId, NodeId, TenantId};
use cvlan_proto::v1;
use foldhash::HashMap;
use rusqlite::{Connection, Row};
use std::collections::{BTreeMap, BTreeSet};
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
    /// Oldest first, if the selection asks for them.
    pub periods: Vec<v1::FlowPeriod>,
    /// The conversations that several rules have decided, by index, with the numbers of those rules.
    rules: HashMap<usize, BTreeSet<u32>>,
}

impl Traffic {
    pub fn party(&self, index: usize) -> &Party {
        static UNKNOWN: Party =
            Party { end: End::Internet, cvlan: CvlanId(Uuid::nil()), then: None };
        self.parties.get(index).unwrap_or(&UNKNOWN)
    }

    /// The names of all rules that have decided the conversation at this index. The number 0 is no rule, although it has a name.
    pub fn deciding_rules(&self, index: usize) -> Vec<String> {
        let Some(it) = self.conversations.get(index) else {
            return Vec::new();
        };
        let earlier = self.rules.get(&index).into_iter().flatten().filter(|rule| **rule != it.rule);
        let name = |rule: &u32| {
            self.timeline.rule_name(*rule, it.is_denied, it.service, end_of_second(it.last_ms))
        };
        earlier.chain([&it.rule]).filter(|rule| **rule != 0).map(name).collect()
    }

    pub fn flow(&self, it: &Conversation) -> v1::Flow {
        let time = Window { since_ms: it.first_ms, until_ms: it.last_ms };
        let sums = Vantage::ALL.into_iter().zip(it.sums);
        let reporters = sums.filter(|(_, sum)| *sum != Counters::default());
        let has_both = it.ipv6_vantages & it.other_vantages != 0;
        let family = (it.ipv6_vantages != 0 && !has_both).then_some(Family::Ipv6);
        let end = |party: &Party| v1::FlowEnd {
            second_address: party
                .address(Family::Ipv6)
                .filter(|_| has_both)
                .map(|it| it.to_string()),
            ..party.to_proto_for(family)
        };
        v1::Flow {
            from: Some(end(self.party(it.from))),
            to: Some(end(self.party(it.to))),
            rule: self.timeline.rule_name(
                it.rule,
                it.is_denied,
                it.service,
                end_of_second(it.last_ms),
            ),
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
            rules: HashMap::default(),
            period_ms: selection.period_ms(),
            periods: BTreeMap::new(),
        };
        self.read(|db| {
            scan.days(db, tenant)?;
            scan.corrected_rows(db, tenant)?;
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
                periods: scan.periods.into_values().collect(),
                rules: scan.rules,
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
    rules: HashMap<usize, BTreeSet<u32>>,
    period_ms: Option<u64>,
    periods: BTreeMap<u64, v1::FlowPeriod>,
}

impl Scan<'_> {
    /// The newest day comes first, so that a limit omits the oldest.
    fn days(&mut self, db: &Connection, tenant: TenantId) -> Result<()> {
        let tenant = tenant.0.as_bytes();
        let sql = "SELECT time_ms, summarised = changed FROM days WHERE tenant = ? ORDER BY 1 DESC";
        for_each_row(db, sql, [tenant], |row| {
            let day = Window::period(number(row, 0)?, DAY_MS);
            let Some(part) = day.intersection(self.window) else { return Ok(()) };
            let (length_ms, sql) = match part == day
                && self.period_ms != Some(HOUR_MS)
                && row.get(1)?
            {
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
            for_each_row(db, sql, params, |row| self.report(row, length_ms, false))
        })
    }

    /// The rows of reporters with a wrong clock are found by their real time.
    fn corrected_rows(&mut self, db: &Connection, tenant: TenantId) -> Result<()> {
        let sql = "SELECT position, time_ms, key, data FROM losses CROSS JOIN observations USING (tenant, time_ms, key)
                   WHERE kind = 1 AND tenant = ? AND cause = ? AND until_ms >= ? AND since_ms <= ?";
        let Window { since_ms, until_ms } = self.window;
        let params = (tenant.0.as_bytes(), GAP_CLOCK, signed(since_ms), signed(until_ms));
        for_each_row(db, sql, params, |row| self.report(row, HOUR_MS, true))
    }

    fn report(&mut self, row: &Row, length_ms: u64, is_corrected: bool) -> Result<()> {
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

        let offset_ms = codec::offset_ms(data, period).ok_or(Error::Damaged)?;
        if (offset_ms != 0) != is_corrected {
            return Ok(());
        }

        let is_ipv6 = is_ipv6_key(blob(row, 2)?);
        let frame = Frame { period: period.shifted(offset_ms), position: number(row, 0)? };
        codec::visit(data, frame, |record| {
            let Some(ends) = self.select(record, cvlan) else { return };
            match self.index_of(record, ends, &mut share) {
                Some(index) => self.add(index, record, is_ipv6),
                None => {
                    share.omitted = Some(record.time.hull(share.omitted.unwrap_or(record.time)))
                }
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
        let rule = || self.parties.timeline.rule_name(key.rule, key.is_denied, key.service, at_ms);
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
            self.roles.push(if party.is_erased() {
                Roles::default()
            } else {
                self.selection.roles(party)
            });
        }
        let roles = self.roles.get(index as usize).copied().unwrap_or_default();
        NamedEnd { node: Some(index), roles }
    }

    fn add(&mut self, index: usize, record: &Record, is_ipv6: bool) {
        let Some(conversation) = self.conversations.get_mut(index) else { return };
        if conversation.rule != record.key.rule {
            self.rules.entry(index).or_default().extend([conversation.rule, record.key.rule]);
        }
        let before = conversation.counters;
        conversation.add(record, is_ipv6);

        // A period gets the conversation's growth, so a second reporter adds nothing.
        if let Some(length_ms) = self.period_ms {
            let growth = conversation.counters.without(before);
            let since_ms = Window::period(record.time.until_ms, length_ms).since_ms;
            let period = self.periods.entry(since_ms).or_default();
            let count =
                if conversation.is_denied { &mut period.denied } else { &mut period.allowed };
            *count = count.saturating_add(growth.connections);
            period.bytes = period.bytes.saturating_add(growth.bytes());
            period.since = Some(timestamp(since_ms));
        }
    }

    /// Finds or adds the record's conversation. Returns `None` if it is new, and beyond a limit.
    fn index_of(
        &mut self,
        record: &Record,
        [from, to]: [NamedEnd; 2],
        share: &mut Share,
    ) -> Option<usize> {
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
                    rule: record.key.rule,
                    sums: Default::default(),
                    ipv6_vantages: 0,
                    other_vantages: 0,
                });
                self.conversations.len() - 1
            }
            None => return None,
        };
        Some(index)
    }
}
