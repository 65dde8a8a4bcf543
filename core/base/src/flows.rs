//! Flow logs, as agents and controllers share them: the switch, the ends of a conversation, and the limits of a batch.

use crate::id::NodeId;
use cvlan_proto::{Message, v1};
use std::net::IpAddr;
use uuid::Uuid;

/// The route of the agent listener that receives a [`v1::FlowBatch`].
pub const PATH: &str = "/client/flows";
pub const CONTENT_TYPE: &str = "application/x-protobuf";

/// The period of a report.
pub const HOUR_MS: u64 = 3_600_000;
pub const BATCH_BYTES_MAX: usize = 1 << 20;
pub const BATCH_REPORTS_MAX: usize = 64;
/// Maximum number of records in all reports of a batch. They always fit into [`BATCH_BYTES_MAX`].
pub const BATCH_RECORDS_MAX: usize = 4096;
/// Maximum number of records that one node reports for one hour.
pub const HOUR_RECORDS_MAX: usize = 65_536;

/// A smaller offset of a reporter's clock is not corrected, because it may be the batch's time in transit.
pub const CLOCK_CORRECTION_MIN_S: u64 = 15;
/// Maximum number of steps in a record.
pub const RECORD_STEPS_MAX: usize = 256;
const RECORD_STEP_BYTES_MAX: usize = 72;
/// The sum of both directions is still exact as a JSON number.
const COUNTER_MAX: u64 = 1 << 52;

/// The process ended without saving its counters.
pub const LOSS_CRASH: &str = "crash";
/// Unsent reports were dropped.
pub const LOSS_SPOOL_FULL: &str = "spool_full";
/// There were more conversations than the reporter can count.
pub const LOSS_LIMIT: &str = "limit";
const AGENT_LOSSES: [&str; 3] = [LOSS_CRASH, LOSS_SPOOL_FULL, LOSS_LIMIT];

pub const ICMP: u8 = 1;
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;

/// Precedes a node id, which has the length of an IPv6 address.
const NODE_MARK: u8 = 1;

/// A CVLAN's switch. Each value records more than the one before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FlowLogs {
    #[default]
    Off,
    /// All destinations behind exit nodes are [`End::Internet`].
    On,
    /// They keep their addresses.
    Internet,
}

impl FlowLogs {
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Off, Self::On, Self::Internet].into_iter().find(|it| it.as_str() == text)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::On => "on",
            Self::Internet => "internet",
        }
    }

    pub fn is_on(self) -> bool {
        self != Self::Off
    }

    /// Messages omit the field if it is off.
    pub fn to_proto(self) -> Option<String> {
        self.is_on().then(|| self.as_str().to_owned())
    }
}

/// The address family of a report's packets. It is a part of the run, which programs of version 0.4 pass on and keep apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Family {
    Ipv4,
    Ipv6,
}

impl Family {
    pub const ALL: [Self; 2] = [Self::Ipv4, Self::Ipv6];

    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::Ipv4 } else { Self::Ipv6 }
    }

    /// `None` for a reporter before version 0.5, which sums both families.
    pub fn of_run(run: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|family| family.mark_run(run) == run)
    }

    pub fn mark_run(self, run: u64) -> u64 {
        let mark = match self {
            Self::Ipv4 => b"IP4\0\0\0\0\0",
            Self::Ipv6 => b"IP6\0\0\0\0\0",
        };
        u64::from_be_bytes(*mark) | (run & (u64::MAX >> 24))
    }
}

/// The initiator or the responder of a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum End {
    Node(NodeId),
    /// An address that belongs to no node of the reporter's map.
    Address(IpAddr),
    Internet,
}

impl End {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [] => Some(Self::Internet),
            [a, b, c, d] => Some(Self::Address([*a, *b, *c, *d].into())),
            [NODE_MARK, id @ ..] if id.len() == 16 => {
                Some(Self::Node(NodeId(Uuid::from_slice(id).ok()?)))
            }
            _ => Some(Self::Address(<[u8; 16]>::try_from(bytes).ok()?.into())),
        }
    }

    pub fn to_bytes(self) -> Vec<u8> {
        match self {
            Self::Node(id) => [&[NODE_MARK][..], id.0.as_bytes()].concat(),
            Self::Address(IpAddr::V4(address)) => address.octets().to_vec(),
            Self::Address(IpAddr::V6(address)) => address.octets().to_vec(),
            Self::Internet => Vec::new(),
        }
    }
}

/// Decodes an agent's batch, and checks everything that needs no state. The error names the first fault.
pub fn parse_batch(bytes: &[u8]) -> Result<v1::FlowBatch, String> {
    if bytes.len() > BATCH_BYTES_MAX {
        return Err(format!("the batch exceeds {BATCH_BYTES_MAX} bytes"));
    }
    // An empty record takes 2 bytes, and 60 times as many once it is decoded.
    let outline = v1::FlowBatchOutline::decode(bytes).map_err(|error| error.to_string())?;
    let items = outline.reports.unwrap_or_default();
    let reports = v1::FlowBatchLength::decode(bytes).map_err(|error| error.to_string())?.reports;
    for (what, count, limit) in [
        ("reports", reports.len(), BATCH_REPORTS_MAX),
        ("records", items.records.len(), BATCH_RECORDS_MAX),
        ("losses", items.losses.len(), BATCH_REPORTS_MAX * AGENT_LOSSES.len()),
    ] {
        if count > limit {
            return Err(format!("the batch has {count} {what}; the limit is {limit}"));
        }
    }

    let batch = v1::FlowBatch::decode(bytes).map_err(|error| error.to_string())?;
    for report in &batch.reports {
        report.records.iter().try_for_each(check_record)?;
        report.losses.iter().try_for_each(check_loss)?;
    }
    Ok(batch)
}

fn check_record(record: &v1::FlowRecord) -> Result<(), &'static str> {
    let protocol = u8::try_from(record.protocol).map_err(|_| "a protocol is above 255")?;
    let port_max = if matches!(protocol, TCP | UDP) { u16::MAX } else { 0 };
    let counters = [
        record.connections,
        record.packets_sent,
        record.bytes_sent,
        record.packets_received,
        record.bytes_received,
    ];
    if End::parse(&record.initiator).and(End::parse(&record.responder)).is_none() {
        Err("a flow's source or destination is neither a node nor an address")
    } else if record.port > u32::from(port_max) {
        Err("a port does not fit its protocol")
    } else if record.first_s > record.last_s || u64::from(record.last_s) * 1000 >= HOUR_MS {
        Err("a record's times are not in order within its hour")
    } else if counters.into_iter().any(|counter| counter > COUNTER_MAX) {
        Err("a counter is above 2^52")
    } else if record.steps.len() > RECORD_STEPS_MAX * RECORD_STEP_BYTES_MAX {
        Err("a record has too many steps")
    } else {
        Ok(())
    }
}

fn check_loss(loss: &v1::FlowLoss) -> Result<(), &'static str> {
    if !AGENT_LOSSES.contains(&loss.cause.as_str()) {
        Err("a gap in the flow log has an unknown cause")
    } else if loss.since_ms > loss.until_ms {
        Err("a gap in the flow log ends before it starts")
    } else {
        Ok(())
    }
}
