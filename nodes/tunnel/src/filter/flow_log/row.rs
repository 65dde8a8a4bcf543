//! A conversation and its totals, and their form in a report.

use super::steps::Steps;
use crate::filter::flow::PeerTag;
use crate::packet::Volume;
use cvlan_base::flows::{End, Family, HOUR_MS};
use cvlan_proto::v1;

/// The fields that identify a [`v1::FlowRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Conversation {
    pub initiator: End,
    pub responder: End,
    pub protocol: u8,
    pub port: u16,
    pub is_denied: bool,
    pub rule: u32,
    pub is_folded: bool,
    /// `None` in the spool of version 0.4.
    pub family: Option<Family>,
}

/// Where the packets of one direction of a flow count, during one second.
#[derive(Clone, Copy)]
pub(super) struct Account {
    pub conversation: Conversation,
    /// Its quota holds the conversation: the remote end, or on a gateway the initiator.
    pub peer: PeerTag,
    pub is_reply: bool,
    /// A reply other than a reset. Most probes of a scan get none.
    pub is_answer: bool,
    pub unix_ms: u64,
}

/// The counters of a conversation in one hour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Totals {
    connections: u64,
    sent: Volume,
    received: Volume,
    pub first_s: u32,
    pub last_s: u32,
}

impl Conversation {
    pub fn folded(self) -> Self {
        Self { protocol: 0, port: 0, rule: 0, is_folded: true, ..self }
    }
}

impl Totals {
    pub const EMPTY: Self = Self {
        connections: 0,
        sent: Volume::ZERO,
        received: Volume::ZERO,
        first_s: u32::MAX,
        last_s: 0,
    };

    pub fn add(&mut self, account: &Account, volume: Volume, is_new: bool) {
        let direction = if account.is_reply { &mut self.received } else { &mut self.sent };
        *direction = *direction + volume;
        self.connections += u64::from(is_new);
        let second = (account.unix_ms % HOUR_MS / 1_000) as u32;
        self.first_s = self.first_s.min(second);
        self.last_s = self.last_s.max(second);
    }
}

pub(super) fn to_record(
    (conversation, totals, steps): (Conversation, Totals, Steps),
) -> v1::FlowRecord {
    v1::FlowRecord {
        initiator: conversation.initiator.to_bytes(),
        responder: conversation.responder.to_bytes(),
        protocol: conversation.protocol.into(),
        port: conversation.port.into(),
        denied: conversation.is_denied,
        rule: conversation.rule,
        folded: conversation.is_folded,
        connections: totals.connections,
        packets_sent: totals.sent.packets,
        bytes_sent: totals.sent.bytes,
        packets_received: totals.received.packets,
        bytes_received: totals.received.bytes,
        first_s: totals.first_s,
        last_s: totals.last_s,
        steps: steps.encode(),
        ..v1::FlowRecord::default()
    }
}

pub(super) fn from_record(record: &v1::FlowRecord, run: u64) -> Option<(Conversation, Totals)> {
    let conversation = Conversation {
        initiator: End::parse(&record.initiator)?,
        responder: End::parse(&record.responder)?,
        protocol: record.protocol.try_into().ok()?,
        port: record.port.try_into().ok()?,
        is_denied: record.denied,
        rule: record.rule,
        is_folded: record.folded,
        family: Family::of_run(run),
    };
    let totals = Totals {
        connections: record.connections,
        sent: Volume { packets: record.packets_sent, bytes: record.bytes_sent },
        received: Volume { packets: record.packets_received, bytes: record.bytes_received },
        first_s: record.first_s,
        last_s: record.last_s,
    };
    Some((conversation, totals))
}
