//! The stored form of a report, which is a third of its message's size. All numbers are LEB128.
//!
//! ```text
//!  report: number of losses, each a length and a FlowLoss; then records up to the end
//!  record: flags, [service], [from], [to], [rule], [positions before the row's], 5 counters,
//!          seconds after the period's start, seconds before its end
//! ```
//! A record omits each field in brackets that equals that of the record before it.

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
/// A node's number is added to this.
const END_NODE: u64 = 3;

/// The columns of a row that its data is relative to.
#[derive(Clone, Copy)]
pub(crate) struct Frame {
    pub period: Window,
    pub position: u64,
}

impl Frame {
    /// The predecessor of the first record.
    fn initial(self) -> Record {
        Record {
            key: RecordKey {
                service: Service::default(),
                from: StoredEnd::Internet,
                to: StoredEnd::Internet,
                is_denied: false,
                rule: 0,
            },
            vantage: Vantage::Initiator,
            counters: Counters::default(),
            time: self.period,
            changed: self.position,
        }
    }
}

pub(crate) fn encode(report: &Report, frame: Frame) -> Vec<u8> {
    let mut out = Writer(Vec::with_capacity(report.records.len() * 24));
    out.number(report.losses.len() as u64);
    for loss in &report.losses {
        out.0.extend(loss.encode_length_delimited_to_vec());
    }

    let mut previous = &frame.initial();
    for record in &report.records {
        out.record(record, previous, frame);
        previous = record;
    }
    out.0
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
    let mut input = Reader(data);
    let losses = (0..input.number()?)
        .map(|_| v1::FlowLoss::decode_length_delimited(&mut input.0).ok())
        .collect::<Option<_>>()?;

    let mut record = frame.initial();
    while !input.0.is_empty() {
        input.next_record(&mut record, frame)?;
        each(&record);
    }
    Some(losses)
}

struct Writer(Vec<u8>);

impl Writer {
    fn record(&mut self, record: &Record, previous: &Record, frame: Frame) {
        let Record { key, counters, time, .. } = record;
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
            self.end(key.from);
        }
        if flags & HAS_TO != 0 {
            self.end(key.to);
        }
        if flags & HAS_RULE != 0 {
            self.number(key.rule.into());
        }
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

    fn end(&mut self, end: StoredEnd) {
        match end {
            StoredEnd::Internet => self.number(END_INTERNET),
            StoredEnd::Node(number) => self.number(END_NODE + u64::from(number)),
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
    /// Turns a record into its successor.
    #[inline]
    fn next_record(&mut self, record: &mut Record, frame: Frame) -> Option<()> {
        let [flags] = self.bytes()?;
        record.vantage = Vantage::of((flags & VANTAGE).into());
        record.key.is_denied = flags & DENIED != 0;

        if flags & HAS_SERVICE != 0 {
            let protocol = self.number()?;
            record.key.service = Service {
                protocol: (protocol >> 1).try_into().ok()?,
                port: self.number()?.try_into().ok()?,
                is_folded: protocol & 1 != 0,
            };
        }
        if flags & HAS_FROM != 0 {
            record.key.from = self.end()?;
        }
        if flags & HAS_TO != 0 {
            record.key.to = self.end()?;
        }
        if flags & HAS_RULE != 0 {
            record.key.rule = self.number()?.try_into().ok()?;
        }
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

    #[inline]
    fn offset_ms(&mut self, period: Window) -> Option<u64> {
        self.number()?.checked_mul(1000).filter(|ms| *ms < period.until_ms - period.since_ms)
    }

    #[inline]
    fn end(&mut self) -> Option<StoredEnd> {
        Some(match self.number()? {
            END_INTERNET => StoredEnd::Internet,
            END_IPV4 => StoredEnd::Address(self.bytes::<4>()?.into()),
            END_IPV6 => StoredEnd::Address(self.bytes::<16>()?.into()),
            node => StoredEnd::Node((node - END_NODE).try_into().ok()?),
        })
    }

    #[inline]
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

    #[inline]
    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }
}
