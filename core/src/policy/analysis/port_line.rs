//! The ports of all protocols on one number line, so that a sweep can cut it anywhere.

use cvlan_base::policy::port::{Port, Ports};
use std::ops::Range;

const UDP_START: u32 = 1 << 17;
const OTHER_PROTOCOLS: u32 = 2 << 17;

/// Sorted ranges that do not touch each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PortLine(pub(super) Vec<Range<u32>>);

impl PortLine {
    pub(super) fn of(ports: &Ports) -> Self {
        let shifted = |start: u32| {
            move |(first, last): &(u16, u16)| {
                start + u32::from(*first)..start + u32::from(*last) + 1
            }
        };
        let tcp = ports.tcp().iter().map(shifted(0));
        let udp = ports.udp().iter().map(shifted(UDP_START));
        let others = ports.contains(Port::Other).then_some(OTHER_PROTOCOLS..OTHER_PROTOCOLS + 1);
        Self(tcp.chain(udp).chain(others).collect())
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        other
            .0
            .iter()
            .any(|range| self.at_or_after(range.start).is_some_and(|own| own.start < range.end))
    }

    pub(super) fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|range| {
            self.at_or_after(range.start)
                .is_some_and(|own| own.start <= range.start && range.end <= own.end)
        })
    }

    fn at_or_after(&self, port: u32) -> Option<&Range<u32>> {
        self.0.get(self.0.partition_point(|range| range.end <= port))
    }
}
