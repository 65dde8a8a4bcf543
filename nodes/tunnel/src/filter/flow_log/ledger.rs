//! The running totals of each hour, with their limits. An hour stays until it is over and acknowledged.

use super::row::{Account, Conversation, Totals, from_record, to_record};
use super::steps::Steps;
use crate::filter::FastMap;
use crate::filter::flow::PeerTag;
use crate::packet::Volume;
use cvlan_base::flows::{
    End, Family, HOUR_MS, HOUR_RECORDS_MAX, LOSS_CRASH, LOSS_LIMIT, LOSS_SPOOL_FULL, UDP,
};
use cvlan_proto::v1;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

/// Maximum numbers of rows and of periods. Beyond them, the oldest period becomes a loss.
const SPOOL_ROWS_MAX: usize = 2 * HOUR_RECORDS_MAX;
pub(super) const SPOOL_PERIODS_MAX: usize = 7 * 24;
/// Maximum number of steps in all rows, besides the first of each. They fit into a batch.
const EXTRA_STEPS_MAX: usize = 8_192;
/// A larger step of the clock starts a new run, because a controller corrects all times of a run by one offset.
const CLOCK_STEP_MS: u64 = 10_000;

/// Maximum number of rows in one hour.
pub(super) struct Quota {
    pub each_peer: usize,
    all_peers: usize,
}

/// Applies to each of the three classes that a scan fills.
pub(super) const SCAN_QUOTA: Quota = Quota { each_peer: 256, all_peers: 8_192 };
const ANSWERED_QUOTA: Quota =
    Quota { each_peer: 4_096, all_peers: HOUR_RECORDS_MAX - 3 * SCAN_QUOTA.all_peers };

/// From this attempt on, an unanswered conversation is no probe, and has the quota of the answered ones.
const REPEATED_ATTEMPTS: u8 = 3;
/// Maximum number of folded conversations whose attempts are counted.
const FOLDED_ATTEMPTS_MAX: usize = 1_024;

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
    steps: Steps,
    /// The peer whose quota holds the row, while its class is [`Class::Unanswered`].
    unanswered: Option<PeerTag>,
    is_unsent: bool,
}

/// Totals that started from zero. Each period has its own run, so an hour may come again after a step of the clock.
#[derive(Default)]
struct Period {
    run: u64,
    hour: u32,
    /// It counts no more: the clock has stepped, or an earlier process may have sent higher totals than it saved.
    is_closed: bool,
    rows: FastMap<Conversation, Row>,
    usage: Usage,
    folded_attempts: FastMap<Conversation, u8>,
    losses: Vec<v1::FlowLoss>,
    has_unsent_losses: bool,
}

/// A copy of the unsent part of a period. It is encoded after the lock is released.
pub(super) struct Unsent {
    report: v1::FlowReport,
    rows: Vec<(Conversation, Totals, Steps)>,
}

pub(super) struct Ledger {
    next_run: u64,
    /// Oldest first.
    periods: VecDeque<Period>,
    spare_steps: usize,
    /// The time at which the clock of the packets was 0.
    boot_ms: Option<u64>,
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
    fn is_repeated(&self, conversation: &Conversation) -> bool {
        self.folded_attempts.get(conversation) >= Some(&(REPEATED_ATTEMPTS - 1))
    }

    fn count_folded_attempt(&mut self, conversation: Conversation) {
        if self.folded_attempts.len() == FOLDED_ATTEMPTS_MAX {
            self.folded_attempts.clear();
        }
        let attempts = self.folded_attempts.entry(conversation).or_default();
        *attempts = attempts.saturating_add(1);
    }

    /// Finds or adds a row. Returns `None` if its quota is used up.
    fn row(&mut self, conversation: Conversation, account: &Account) -> Option<&mut Row> {
        use std::collections::hash_map::Entry::{Occupied, Vacant};
        let class = match conversation {
            Conversation { is_folded: true, .. } => Class::Folded,
            Conversation { is_denied: true, .. } => Class::Denied,
            _ if account.is_answer || self.is_repeated(&conversation) => Class::Answered,
            _ => Class::Unanswered,
        };
        let row = match self.rows.entry(conversation) {
            Occupied(known) => known.into_mut(),
            Vacant(_) if !self.usage.take(class, account.peer) => return None,
            Vacant(new) => {
                let unanswered = (class == Class::Unanswered).then_some(account.peer);
                new.insert(Row {
                    totals: Totals::EMPTY,
                    steps: Steps::default(),
                    unanswered,
                    is_unsent: true,
                })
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

    fn add(&mut self, account: &Account, volume: Volume, is_new: bool, spare_steps: &mut usize) {
        for conversation in [account.conversation, account.conversation.folded()] {
            if let Some(row) = self.row(conversation, account) {
                row.totals.add(account, volume, is_new);
                row.steps.add(account, volume, is_new, spare_steps);
                row.is_unsent = true;
                return;
            }
            // A silent UDP port may be in use, as for syslog.
            if conversation.protocol == UDP && !conversation.is_denied {
                self.count_folded_attempt(conversation);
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
            rows: rows
                .map(|(conversation, row)| (*conversation, row.totals, row.steps.clone()))
                .collect(),
        }
    }

    fn acknowledge(&mut self, report: &v1::FlowReport) {
        self.has_unsent_losses &= self.losses != report.losses;
        for (conversation, totals) in
            report.records.iter().filter_map(|it| from_record(it, report.run))
        {
            if let Some(row) = self.rows.get_mut(&conversation) {
                row.is_unsent &= row.totals != totals;
                row.steps.join_before(if row.is_unsent { totals.last_s } else { u32::MAX });
            }
        }
    }
}

impl Unsent {
    /// One for each address family. The first has the losses.
    pub fn into_reports(mut self) -> impl Iterator<Item = v1::FlowReport> {
        self.rows.sort_unstable_by_key(|(conversation, ..)| *conversation);
        let ipv6 = self.rows.extract_if(.., |(it, ..)| it.family == Some(Family::Ipv6));
        let ipv6 = v1::FlowReport {
            run: Family::Ipv6.mark_run(self.report.run),
            hour: self.report.hour,
            records: ipv6.map(to_record).collect(),
            losses: Vec::new(),
        };
        self.report.records = self.rows.into_iter().map(to_record).collect();
        [self.report, ipv6].into_iter().filter(|it| !it.records.is_empty() || !it.losses.is_empty())
    }
}

/// The run of the period that a report belongs to.
fn period_run(report: &v1::FlowReport) -> u64 {
    Family::of_run(report.run).map_or(report.run, |_| Family::Ipv4.mark_run(report.run))
}

impl Ledger {
    pub fn new(first_run: u64) -> Self {
        Self {
            next_run: first_run,
            periods: VecDeque::new(),
            spare_steps: EXTRA_STEPS_MAX,
            boot_ms: None,
            revision: 0,
        }
    }

    pub fn follow_clock(&mut self, boot_ms: u64) {
        if self.boot_ms.replace(boot_ms).is_some_and(|it| it.abs_diff(boot_ms) > CLOCK_STEP_MS) {
            self.periods.iter_mut().for_each(|period| period.is_closed = true);
        }
    }

    /// Changes the period of this time, and starts it if necessary.
    fn update(&mut self, unix_ms: u64, change: impl FnOnce(&mut Period)) {
        self.revision += 1;
        let hour = hour_of(unix_ms);
        if let Some(period) = self.periods.iter_mut().rfind(|it| it.hour == hour && !it.is_closed) {
            return change(period);
        }
        let mut period =
            Period { run: Family::Ipv4.mark_run(self.next_run), hour, ..Period::default() };
        self.next_run = self.next_run.wrapping_add(1);
        change(&mut period);
        self.periods.push_back(period);
    }

    pub fn add(&mut self, account: &Account, volume: Volume, is_new: bool) {
        let mut spare_steps = self.spare_steps;
        self.update(account.unix_ms, |period| {
            period.add(account, volume, is_new, &mut spare_steps)
        });
        self.spare_steps = spare_steps;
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
        let run = period_run(report);
        let mut period = self.periods.pop_back_if(|it| it.run == run).unwrap_or_else(|| Period {
            run,
            hour: report.hour,
            is_closed: true,
            losses: report.losses.clone(),
            has_unsent_losses: !report.losses.is_empty(),
            ..Period::default()
        });
        period.rows.extend(report.records.iter().filter_map(|record| {
            let (conversation, totals) = from_record(record, report.run)?;
            let steps = Steps::decode(&record.steps);
            self.spare_steps = self.spare_steps.saturating_sub(steps.extra_count());
            Some((conversation, Row { totals, steps, unanswered: None, is_unsent: true }))
        }));
        self.periods.push_back(period);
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
            if let Some(period) =
                self.periods.iter_mut().find(|period| period.run == period_run(report))
            {
                period.acknowledge(report);
            }
        }
        self.periods.retain(|it| (it.hour == hour_of(unix_ms) && !it.is_closed) || it.has_unsent());
        let rows = self.periods.iter().flat_map(|period| period.rows.values());
        self.spare_steps =
            EXTRA_STEPS_MAX.saturating_sub(rows.map(|row| row.steps.extra_count()).sum());
    }
}
