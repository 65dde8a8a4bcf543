//! The totals of one conversation, as one node has reported them.

use crate::time::Window;
use cvlan_base::flows::{ICMP, TCP, UDP};
use cvlan_base::policy::port::Port;
use cvlan_proto::v1;
use std::fmt;
use std::net::IpAddr;

/// A [`cvlan_base::flows::End`] with this store's number for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum StoredEnd {
    Node(u32),
    Address(IpAddr),
    Internet,
}

/// An IP protocol, and the responder's port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Service {
    pub protocol: u8,
    pub port: u16,
    /// It stands for all of a pair's services beyond the reporter's limit.
    pub is_folded: bool,
}

impl Service {
    pub(crate) fn of(record: &v1::FlowRecord) -> Self {
        Self { protocol: record.protocol as u8, port: record.port as u16, is_folded: record.folded }
    }

    /// As access rules see it.
    pub fn to_port(self) -> Port {
        match self.protocol {
            TCP => Port::Tcp(self.port),
            UDP => Port::Udp(self.port),
            _ => Port::Other,
        }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.protocol {
            _ if self.is_folded => f.write_str("many"),
            TCP | UDP => self.to_port().fmt(f),
            ICMP => f.write_str("icmp"),
            other => write!(f, "ip/{other}"),
        }
    }
}

/// The reporter's place on the path. A packet passes each at most once, so the reports of one vantage add up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Vantage {
    Initiator = 0,
    Responder = 1,
    Gateway = 2,
}

impl Vantage {
    pub(crate) const ALL: [Self; 3] = [Self::Initiator, Self::Responder, Self::Gateway];

    pub(crate) fn of(number: u32) -> Self {
        Self::ALL.get(number as usize).copied().unwrap_or(Self::Gateway)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Initiator => "initiator",
            Self::Responder => "responder",
            Self::Gateway => "gateway",
        }
    }
}

/// "Sent" is from the initiator to the responder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub connections: u64,
    pub packets_sent: u64,
    pub bytes_sent: u64,
    pub packets_received: u64,
    pub bytes_received: u64,
}

impl Counters {
    pub(crate) fn of(record: &v1::FlowRecord) -> Self {
        Self {
            connections: record.connections,
            packets_sent: record.packets_sent,
            bytes_sent: record.bytes_sent,
            packets_received: record.packets_received,
            bytes_received: record.bytes_received,
        }
    }

    /// Both directions.
    pub fn bytes(self) -> u64 {
        self.bytes_sent.saturating_add(self.bytes_received)
    }

    pub fn sum(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn max(self, other: Self) -> Self {
        self.combine(other, u64::max)
    }

    pub(crate) fn without(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            connections: combine(self.connections, other.connections),
            packets_sent: combine(self.packets_sent, other.packets_sent),
            bytes_sent: combine(self.bytes_sent, other.bytes_sent),
            packets_received: combine(self.packets_received, other.packets_received),
            bytes_received: combine(self.bytes_received, other.bytes_received),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct RecordKey {
    pub service: Service,
    pub from: StoredEnd,
    pub to: StoredEnd,
    pub is_denied: bool,
    pub rule: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub key: RecordKey,
    pub vantage: Vantage,
    pub counters: Counters,
    /// The first and the last packet, rounded down to seconds.
    pub time: Window,
    /// The store's position at its last change.
    pub changed: u64,
}

impl Record {
    /// Takes the larger totals of another copy.
    pub fn merge(&mut self, other: &Self) {
        let merged = Self {
            vantage: self.vantage.min(other.vantage),
            counters: self.counters.max(other.counters),
            time: self.time.hull(other.time),
            ..*self
        };
        if merged != *self {
            *self = Self { changed: self.changed.max(other.changed), ..merged };
        }
    }

    /// Adds the totals of another time.
    pub fn sum(self, other: Self) -> Self {
        Self {
            counters: self.counters.sum(other.counters),
            time: self.time.hull(other.time),
            ..self
        }
    }

    /// The time whose names it has.
    pub fn named_at_ms(&self) -> u64 {
        end_of_second(self.time.since_ms)
    }
}

/// A change within a packet's second counts as earlier, because it may have let the packet pass.
pub fn end_of_second(time_ms: u64) -> u64 {
    Window::period(time_ms, 1000).until_ms
}
