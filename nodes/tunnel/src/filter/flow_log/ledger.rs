//! The running totals of each hour, with their limits. An hour stays until it is over and acknowledged.

use super::row::{Account, Conversation, Totals, from_record, to_record};
use crate::filter::FastMap;
use crate::filter::flow::PeerTag;
use crate::packet::Volume;
use cvlan_base::flows::{End, HOUR_MS, HOUR_RECORDS_MAX, LOSS_CRASH, LOSS_LIMIT, LOSS_SPOOL_FULL};
use cvlan_proto::v1;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// Maximum numbers of rows and of periods. Beyond them, the oldest period becomes a loss.
const SPOOL_ROWS_MAX: usize = 2 * HOUR_RECORDS_MAX;
pub(super) const SPOOL_PERIODS_MAX: usize = 7 * 24;

/// Maximum number of rows in one hour.
pub(super) struct Quota {
    pub each_peer: usize,
    all_peers: usize,
}

/// Applies to each of the three classes that a scan fills.
pub(super) const SCAN_QUOTA: Quota = Quota { each_peer: 256, all_peers: 8_192 };
const ANSWERED_QUOTA: Quota =
    Quota { each_peer: 4_096, all_peers: HOUR_RECORDS_MAX - 3 * SCAN_QUOTA.all_peers };

/// Each class has its own quota, so a scan cannot displace answered conversations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Answered,
    Unanswered,
    Denied,
    Folded,
}

/// The number of rows by class and peer. `None` sums all peers.
#[derive(Default)]
struct Usage(BTreeMap<(Class, Option<PeerTag>), usize>);

struct Row {
    totals: Totals,
    /// The peer whose quota holds the row, while its class is [`Class::Unanswered`].
    unanswered: Option<PeerTag>,
    is_unsent: bool,
}

/// Totals that started from zero. Each period has its own run, so an hour may come again after a step of the clock.
#[derive(Default)]
struct Period {
    run: u64,
    hour: u32,
    /// An earlier process counted it, and may have sent higher totals than it saved.
    is_restored: bool,
    rows: FastMap<Conversation, Row>,
    usage: Usage,
    losses: Vec<v1::FlowLoss>,
    has_unsent_losses: bool,
}

/// A copy of the unsent part of a period. It is encoded after the lock is released.
pub(super) struct Unsent {
    report: v1::FlowReport,
    rows: Vec<(Conversation, Totals)>,
}

pub(super) struct Ledger {
    next_run: u64,
    /// Oldest first.
    periods: VecDeque<Period>,
    pub revision: u64,
}

fn hour_of(unix_ms: u64) -> u32 {
    (unix_ms / HOUR_MS) as u32
}

/// The shortest time span that contains all of these.
fn hull(spans: impl Iterator<Item = RangeInclusive<u64>>) -> Option<RangeInclusive<u64>> {
    spans.reduce(|a, b| *a.start().min(b.start())..=*a.end().max(b.end()))
}

impl Usage {
    /// Returns false if the quota is used up.
    fn take(&mut self, class: Class, peer: PeerTag) -> bool {
        let quota = if class == Class::Answered { ANSWERED_QUOTA } else { SCAN_QUOTA };
        let used = |peer| self.0.get(&(class, peer)).copied().unwrap_or_default();
        if used(Some(peer)) >= quota.each_peer || used(None) >= quota.all_peers {
            return false;
        }
        for peer in [Some(peer), None] {
            *self.0.entry((class, peer)).or_default() += 1;
        }
        true
    }

    fn release(&mut self, class: Class, peer: PeerTag) {
        for peer in [Some(peer), None] {
            self.0.entry((class, peer)).and_modify(|used| *used -= 1);
        }
    }
}

impl Row {
    fn span(&self, hour: u32) -> RangeInclusive<u64> {
        let unix_ms = |second: u32| u64::from(hour) * HOUR_MS + u64::from(second) * 1_000;
        unix_ms(self.totals.first_s)..=unix_ms(self.totals.last_s) + 999
    }
}

impl Period {
    /// Finds or adds a row. Returns `None` if its quota is used up.
    fn row(&mut self, conversation: Conversation, account: &Account) -> Option<&mut Row> {
        use std::collections::hash_map::Entry::{Occupied, Vacant};
        let class = match conversation {
            Conversation { is_folded: true, .. } => Class::Folded,
            Conversation { is_denied: true, .. } => Class::Denied,
            _ if account.is_answer => Class::Answered,
            _ => Class::Unanswered,
        };
        let row = match self.rows.entry(conversation) {
            Occupied(known) => known.into_mut(),
            Vacant(_) if !self.usage.take(class, account.peer) => return None,
            Vacant(new) => {
                let unanswered = (class == Class::Unanswered).then_some(account.peer);
                new.insert(Row { totals: Totals::EMPTY, unanswered, is_unsent: true })
            }
        };
        if let Some(peer) = row.unanswered.filter(|_| class == Class::Answered)
            && self.usage.take(Class::Answered, peer)
        {
            self.usage.release(Class::Unanswered, peer);
            row.unanswered = None;
        }
        Some(row)
    }

    fn add(&mut self, account: &Account, volume: Volume, is_new: bool) {
        for conversation in [account.conversation, account.conversation.folded()] {
            if let Some(row) = self.row(conversation, account) {
                row.totals.add(account, volume, is_new);
                row.is_unsent = true;
                return;
            }
        }
        self.add_loss(LOSS_LIMIT, account.unix_ms..=account.unix_ms, is_new.into());
    }

    fn add_loss(&mut self, cause: &str, span: RangeInclusive<u64>, connections: u64) {
        let (since_ms, until_ms) = span.into_inner();
        self.has_unsent_losses = true;
        if let Some(known) = self.losses.iter_mut().find(|known| known.cause == cause) {
            known.since_ms = known.since_ms.min(since_ms);
            known.until_ms = known.until_ms.max(until_ms);
            known.connections += connections;
        } else {
            self.losses.push(v1::FlowLoss {
                cause: cause.to_owned(),
                since_ms,
                until_ms,
                connections,
            });
        }
    }

    fn has_unsent(&self) -> bool {
        self.has_unsent_losses || self.rows.values().any(|row| row.is_unsent)
    }

    fn unsent_losses(&self) -> &[v1::FlowLoss] {
        if self.has_unsent_losses { &self.losses } else { &[] }
    }

    fn unsent_span(&self) -> Option<RangeInclusive<u64>> {
        let rows = self.rows.values().filter(|row| row.is_unsent).map(|row| row.span(self.hour));
        hull(rows.chain(self.unsent_losses().iter().map(|loss| loss.since_ms..=loss.until_ms)))
    }

    fn unsent(&self) -> Unsent {
        let rows = self.rows.iter().filter(|(_, row)| row.is_unsent);
        let losses = self.unsent_losses().to_vec();
        Unsent {
            report: v1::FlowReport { run: self.run, hour: self.hour, records: Vec::new(), losses },
            rows: rows.map(|(conversation, row)| (*conversation, row.totals)).collect(),
        }
    }

    fn acknowledge(&mut self, report: &v1::FlowReport) {
        self.has_unsent_losses &= self.losses != report.losses;
        for (conversation, totals) in report.records.iter().filter_map(from_record) {
            if let Some(row) = self.rows.get_mut(&conversation) {
                row.is_unsent &= row.totals != totals;
            }
        }
    }
}

impl Unsent {
    pub fn into_report(mut self) -> v1::FlowReport {
        self.rows.sort_unstable_by_key(|(conversation, _)| *conversation);
        v1::FlowReport { records: self.rows.into_iter().map(to_record).collect(), ..self.report }
    }
}

impl Ledger {
    pub fn new(first_run: u64) -> Self {
        Self { next_run: first_run, periods: VecDeque::new(), revision: 0 }
    }

    /// Changes the period of this time, and starts it if necessary.
    fn update(&mut self, unix_ms: u64, change: impl FnOnce(&mut Period)) {
        self.revision += 1;
        let hour = hour_of(unix_ms);
        if let Some(period) = self.periods.iter_mut().rfind(|it| it.hour == hour && !it.is_restored)
        {
            return change(period);
        }
        let mut period = Period { run: self.next_run, hour, ..Period::default() };
        self.next_run = self.next_run.wrapping_add(1);
        change(&mut period);
        self.periods.push_back(period);
    }

    pub fn add(&mut self, account: &Account, volume: Volume, is_new: bool) {
        self.update(account.unix_ms, |period| period.add(account, volume, is_new));
        self.trim(account.unix_ms);
    }

    pub fn record_crash(&mut self, span: RangeInclusive<u64>, unix_ms: u64) {
        self.update(unix_ms, |it| it.add_loss(LOSS_CRASH, span, 0));
        self.trim(unix_ms);
    }

    fn trim(&mut self, unix_ms: u64) {
        while self.periods.len() > SPOOL_PERIODS_MAX
            || self.periods.iter().map(|period| period.rows.len()).sum::<usize>() > SPOOL_ROWS_MAX
        {
            let span = self.periods.pop_front().and_then(|oldest| oldest.unsent_span());
            self.record_dropped(span, unix_ms);
        }
    }

    fn record_dropped(&mut self, span: Option<RangeInclusive<u64>>, unix_ms: u64) {
        if let Some(span) = span {
            self.update(unix_ms, |period| period.add_loss(LOSS_SPOOL_FULL, span, 0));
        }
    }

    /// Turns the unsent rows that have such an end into a loss.
    pub fn withhold(&mut self, is_hidden: impl Fn(End) -> bool, unix_ms: u64) {
        let mut span = None;
        for period in &mut self.periods {
            for (Conversation { initiator, responder, .. }, row) in &mut period.rows {
                if row.is_unsent && (is_hidden(*initiator) || is_hidden(*responder)) {
                    row.is_unsent = false;
                    span = hull(span.into_iter().chain([row.span(period.hour)]));
                }
            }
        }
        self.record_dropped(span, unix_ms);
    }

    pub fn restore(&mut self, report: &v1::FlowReport) {
        let row = |totals| Row { totals, unanswered: None, is_unsent: true };
        let records = report.records.iter().filter_map(from_record);
        self.periods.push_back(Period {
            run: report.run,
            hour: report.hour,
            is_restored: true,
            rows: records.map(|(conversation, totals)| (conversation, row(totals))).collect(),
            usage: Usage::default(),
            losses: report.losses.clone(),
            has_unsent_losses: !report.losses.is_empty(),
        });
    }

    pub fn unsent(&self, mut records: usize) -> (Vec<Unsent>, bool) {
        let mut copies = Vec::new();
        for period in self.periods.iter().filter(|period| period.has_unsent()) {
            if records == 0 {
                return (copies, true);
            }
            let copy = period.unsent();
            records = records.saturating_sub(copy.rows.len());
            copies.push(copy);
        }
        (copies, false)
    }

    pub fn acknowledge(&mut self, reports: &[v1::FlowReport], unix_ms: u64) {
        self.revision += 1;
        for report in reports {
            if let Some(period) = self.periods.iter_mut().find(|period| period.run == report.run) {
                period.acknowledge(report);
            }
        }
        self.periods
            .retain(|it| (it.hour == hour_of(unix_ms) && !it.is_restored) || it.has_unsent());
    }
}
