//! When the unacknowledged part of a row's totals was counted.
//!
//! A reporter does not know the owners and tags of its peers. With these steps, a controller divides the totals at the moment
//! of such a change.

use super::row::Account;
use crate::packet::Volume;
use cvlan_base::flows::{HOUR_MS, RECORD_STEPS_MAX};
use cvlan_proto::{Message, v1};

/// The length of a step, by the number of steps before it. They cover an hour without a controller.
fn length_ms(count: usize) -> u32 {
    match count {
        ..32 => 50,
        32..128 => 1_000,
        _ => 30_000,
    }
}

/// Oldest first. They sum to the row's totals.
#[derive(Clone, Default)]
pub(super) struct Steps(Vec<v1::FlowStep>);

impl Steps {
    pub fn decode(bytes: &[u8]) -> Self {
        Self(v1::FlowSteps::decode(bytes).unwrap_or_default().items)
    }

    pub fn encode(self) -> Vec<u8> {
        v1::FlowSteps { items: self.0 }.encode_to_vec()
    }

    /// The number of steps besides the one that every row has.
    pub fn extra_count(&self) -> usize {
        self.0.len().saturating_sub(1)
    }

    /// A new step takes one of `spare`. Without any, the last step grows.
    pub fn add(&mut self, account: &Account, volume: Volume, is_new: bool, spare: &mut usize) {
        let time_ms = (account.unix_ms % HOUR_MS) as u32;
        let sent = if account.is_reply { Volume::ZERO } else { volume };
        let received = if account.is_reply { volume } else { Volume::ZERO };
        let step = v1::FlowStep {
            first_ms: time_ms,
            last_ms: time_ms,
            connections: is_new.into(),
            packets_sent: sent.packets,
            bytes_sent: sent.bytes,
            packets_received: received.packets,
            bytes_received: received.bytes,
        };

        let count = self.0.len();
        let is_over =
            |last: &v1::FlowStep| time_ms > last.last_ms.max(last.first_ms + length_ms(count));
        if self.0.last().is_some_and(is_over) && count < RECORD_STEPS_MAX && *spare > 0 {
            *spare -= 1;
            return self.0.push(step);
        }
        // The verdict cache passes its counts on late.
        let index = self.0.iter().rposition(|it| it.first_ms <= time_ms).unwrap_or(0);
        match self.0.get_mut(index) {
            Some(known) => *known = join(*known, step),
            None => self.0 = vec![step],
        }
    }

    /// Joins the steps that end before this second of the hour.
    pub fn join_before(&mut self, second: u32) {
        let count = self.0.partition_point(|step| step.last_ms / 1_000 < second);
        let joined = self.0.drain(..count).reduce(join);
        self.0.splice(..0, joined);
        self.0.shrink_to_fit();
    }
}

fn join(a: v1::FlowStep, b: v1::FlowStep) -> v1::FlowStep {
    v1::FlowStep {
        first_ms: a.first_ms.min(b.first_ms),
        last_ms: a.last_ms.max(b.last_ms),
        connections: a.connections + b.connections,
        packets_sent: a.packets_sent + b.packets_sent,
        bytes_sent: a.bytes_sent + b.bytes_sent,
        packets_received: a.packets_received + b.packets_received,
        bytes_received: a.bytes_received + b.bytes_received,
    }
}
