//! The stored form of a report, which is a third of its message's size. All numbers are LEB128.
//!
//! ```text
//!  report: number of losses, each a length and a FlowLoss; length of the keys; each record's key; each record's totals
//!  key:    flags, [service], [from], [to], [rule]
//!  totals: [positions before the row's], 5 counters, seconds after the period's start, seconds before its end
//! ```
//! A record omits each field in brackets that equals that of the record before it. The keys stand together, so that a query can
//! reject a report without reading its totals.

use crate::clock;
use crate::record::{Counters, Record, RecordKey, Service, StoredEnd, Vantage};
use crate::report::Report;
use crate::time::Window;
use cvlan_proto::{Message, v1};
use std::net::IpAddr;

const VANTAGE: u8 = 0b11;
const DENIED: u8 = 1 << 2;
const HAS_SERVICE: u8 = 1 << 3;
const HAS_FROM: u8 = 1 << 4;
const HAS_TO: u8 = 1 << 5;
const HAS_RULE: u8 = 1 << 6;
const HAS_CHANGED: u8 = 1 << 7;

const END_INTERNET: u64 = 0;
const END_IPV4: u64 = 1;
const END_IPV6: u64 = 2;
/// The difference from the previous record's node number is added to this, in zigzag encoding.
const END_NODE: u64 = 3;

/// The columns of a row that its data is relative to.
#[derive(Clone, Copy)]
pub(crate) struct Frame {
    pub period: Window,
    pub position: u64,
}

const INITIAL_KEY: RecordKey = RecordKey {
    service: Service { protocol: 0, port: 0, is_folded: false },
    from: StoredEnd::Internet,
    to: StoredEnd::Internet,
    is_denied: false,
    rule: 0,
};

impl Frame {
    /// The predecessor of the first record.
    fn initial(self) -> Record {
        Record {
            key: INITIAL_KEY,
            vantage: Vantage::Initiator,
            counters: Counters::default(),
            time: self.period,
            changed: self.position,
        }
    }
}

pub(crate) fn encode(report: &Report, frame: Frame) -> Vec<u8> {
    let mut keys = Writer(Vec::with_capacity(report.records.len() * 8));
    let mut totals = Writer(Vec::with_capacity(report.records.len() * 24));
    let mut previous = &frame.initial();
    for record in &report.records {
        let flags = keys.key(record, previous);
        totals.totals(record, flags, frame);
        previous = record;
    }

    let mut header = Writer(Vec::new());
    header.number(report.losses.len() as u64);
    for loss in &report.losses {
        header.0.extend(loss.encode_length_delimited_to_vec());
    }
    header.number(keys.0.len() as u64);
    [header.0, keys.0, totals.0].concat()
}

/// Returns `None` if the data is damaged.
pub(crate) fn decode(data: &[u8], frame: Frame) -> Option<Report> {
    let mut records = Vec::with_capacity(data.len() / 12);
    let losses = visit(data, frame, |record| records.push(*record))?;
    Some(Report { records, losses })
}

/// Calls `each` for the records, and returns the losses.
pub(crate) fn visit(
    data: &[u8],
    frame: Frame,
    mut each: impl FnMut(&Record),
) -> Option<Vec<v1::FlowLoss>> {
    let Sections { losses, mut keys, mut totals } = Sections::of(data)?;
    let mut record = frame.initial();
    while !keys.0.is_empty() {
        let flags = keys.next_key(&mut record.key)?;
        totals.next_totals(&mut record, flags, frame)?;
        each(&record);
    }
    totals.0.is_empty().then_some(losses)
}

/// The correction of the row's times: see `clock.rs`.
pub(crate) fn offset_ms(data: &[u8], period: Window) -> Option<i64> {
    Some(clock::offset_ms(&Sections::of(data)?.losses, period))
}

/// Returns true if the key of a record is wanted.
pub(crate) fn any_key(data: &[u8], mut is_wanted: impl FnMut(&RecordKey) -> bool) -> Option<bool> {
    let mut keys = Sections::of(data)?.keys;
    let mut key = INITIAL_KEY;
    while !keys.0.is_empty() {
        keys.next_key(&mut key)?;
        if is_wanted(&key) {
            return Some(true);
        }
    }
    Some(false)
}

struct Sections<'d> {
    losses: Vec<v1::FlowLoss>,
    keys: Reader<'d>,
    totals: Reader<'d>,
}

impl<'d> Sections<'d> {
    fn of(data: &'d [u8]) -> Option<Self> {
        let mut input = Reader(data);
        let losses = (0..input.number()?)
            .map(|_| v1::FlowLoss::decode_length_delimited(&mut input.0).ok())
            .collect::<Option<_>>()?;
        let length = input.number()?.try_into().ok()?;
        let (keys, totals) = input.0.split_at_checked(length)?;
        Some(Self { losses, keys: Reader(keys), totals: Reader(totals) })
    }
}

/// The number that the next record's node is relative to.
fn base_number(end: StoredEnd) -> i64 {
    if let StoredEnd::Node(number) = end { number.into() } else { 0 }
}

struct Writer(Vec<u8>);

impl Writer {
    /// Returns the flags.
    fn key(&mut self, record: &Record, previous: &Record) -> u8 {
        let key = &record.key;
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let flags = record.vantage as u8
            | flag(key.is_denied, DENIED)
            | flag(key.service != previous.key.service, HAS_SERVICE)
            | flag(key.from != previous.key.from, HAS_FROM)
            | flag(key.to != previous.key.to, HAS_TO)
            | flag(key.rule != previous.key.rule, HAS_RULE)
            | flag(record.changed != previous.changed, HAS_CHANGED);
        self.0.push(flags);

        if flags & HAS_SERVICE != 0 {
            self.number(u64::from(key.service.protocol) << 1 | u64::from(key.service.is_folded));
            self.number(key.service.port.into());
        }
        if flags & HAS_FROM != 0 {
            self.end(key.from, previous.key.from);
        }
        if flags & HAS_TO != 0 {
            self.end(key.to, previous.key.to);
        }
        if flags & HAS_RULE != 0 {
            self.number(key.rule.into());
        }
        flags
    }

    fn totals(&mut self, record: &Record, flags: u8, frame: Frame) {
        let Record { counters, time, .. } = record;
        if flags & HAS_CHANGED != 0 {
            self.number(frame.position - record.changed);
        }

        self.number(counters.connections);
        self.number(counters.packets_sent);
        self.number(counters.bytes_sent);
        self.number(counters.packets_received);
        self.number(counters.bytes_received);
        self.number((time.since_ms - frame.period.since_ms) / 1000);
        self.number((frame.period.until_ms - time.until_ms) / 1000);
    }

    fn end(&mut self, end: StoredEnd, previous: StoredEnd) {
        match end {
            StoredEnd::Internet => self.number(END_INTERNET),
            StoredEnd::Node(number) => {
                let step = i64::from(number) - base_number(previous);
                self.number(END_NODE + ((step << 1) ^ (step >> 63)).cast_unsigned());
            }
            StoredEnd::Address(IpAddr::V4(address)) => {
                self.number(END_IPV4);
                self.0.extend(address.octets());
            }
            StoredEnd::Address(IpAddr::V6(address)) => {
                self.number(END_IPV6);
                self.0.extend(address.octets());
            }
        }
    }

    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }
}

struct Reader<'d>(&'d [u8]);

impl Reader<'_> {
    /// Turns a key into its successor, and returns the flags.
    #[inline(always)]
    fn next_key(&mut self, key: &mut RecordKey) -> Option<u8> {
        let [flags] = self.bytes()?;
        key.is_denied = flags & DENIED != 0;

        if flags & HAS_SERVICE != 0 {
            let protocol = self.number()?;
            key.service = Service {
                protocol: (protocol >> 1).try_into().ok()?,
                port: self.number()?.try_into().ok()?,
                is_folded: protocol & 1 != 0,
            };
        }
        if flags & HAS_FROM != 0 {
            key.from = self.end(key.from)?;
        }
        if flags & HAS_TO != 0 {
            key.to = self.end(key.to)?;
        }
        if flags & HAS_RULE != 0 {
            key.rule = self.number()?.try_into().ok()?;
        }
        Some(flags)
    }

    #[inline(always)]
    fn next_totals(&mut self, record: &mut Record, flags: u8, frame: Frame) -> Option<()> {
        record.vantage = Vantage::of((flags & VANTAGE).into());
        if flags & HAS_CHANGED != 0 {
            record.changed = frame.position.checked_sub(self.number()?)?;
        }

        record.counters = Counters {
            connections: self.number()?,
            packets_sent: self.number()?,
            bytes_sent: self.number()?,
            packets_received: self.number()?,
            bytes_received: self.number()?,
        };
        record.time = Window {
            since_ms: frame.period.since_ms + self.offset_ms(frame.period)?,
            until_ms: frame.period.until_ms - 999 - self.offset_ms(frame.period)?,
        };
        Some(())
    }

    #[inline(always)]
    fn offset_ms(&mut self, period: Window) -> Option<u64> {
        self.number()?.checked_mul(1000).filter(|ms| *ms < period.until_ms - period.since_ms)
    }

    #[inline(always)]
    fn end(&mut self, previous: StoredEnd) -> Option<StoredEnd> {
        Some(match self.number()? {
            END_INTERNET => StoredEnd::Internet,
            END_IPV4 => StoredEnd::Address(self.bytes::<4>()?.into()),
            END_IPV6 => StoredEnd::Address(self.bytes::<16>()?.into()),
            node => {
                let zigzag = node - END_NODE;
                let step = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();
                StoredEnd::Node(base_number(previous).checked_add(step)?.try_into().ok()?)
            }
        })
    }

    #[inline(always)]
    fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for group in 0..10 {
            let [byte] = self.bytes()?;
            number |= u64::from(byte & 0x7f) << (7 * group);
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    #[inline(always)]
    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }
}
