//! An amount of traffic.

use std::iter::Sum;
use std::ops::Add;

/// IP packets and the sum of their lengths. A GSO or GRO packet counts as its segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    pub packets: u64,
    pub bytes: u64,
}

impl Volume {
    pub const ZERO: Self = Self { packets: 0, bytes: 0 };

    /// A single packet.
    #[inline(always)]
    pub fn of(packet: &[u8]) -> Self {
        Self { packets: 1, bytes: packet.len() as u64 }
    }
}

impl Add for Volume {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { packets: self.packets + other.packets, bytes: self.bytes + other.bytes }
    }
}

impl Sum for Volume {
    fn sum<I: Iterator<Item = Self>>(volumes: I) -> Self {
        volumes.fold(Self::ZERO, Self::add)
    }
}
