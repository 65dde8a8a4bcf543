//! The queues of the TUN device, and the queue that each flow uses.
//!
//! Linux spreads flows over the queues by a hash. But it moves a flow to the queue to which we write a packet of that
//! flow, and later packets could then overtake those in the old queue. So we write where we have last read the flow.

use crate::Workers;
use crate::packet::{Content, addresses, content, later_fragments};
use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::Relaxed};
use tun_rs::SyncDevice;

/// Twice the number of flows that Linux tracks for a device. A flow that loses its slot moves once.
const SLOTS: usize = 8_192;
/// A flow may use any slot of its set. With a single slot, two active flows would displace each other without end.
const WAYS: usize = 4;
/// A slot has the queue in these bits, and a tag of the flow in the others.
const QUEUE_MASK: u16 = Workers::MAX as u16 - 1;

pub(crate) struct TunQueues {
    first: Arc<SyncDevice>,
    all: Vec<Arc<SyncDevice>>,
    /// Empty if there is one queue.
    sets: Box<[[AtomicU16; WAYS]]>,
    /// Selects the slot of a new flow, in turn.
    next_way: Box<CachePadded<AtomicUsize>>,
    hasher: RandomState,
}

impl TunQueues {
    pub fn new(first: Arc<SyncDevice>, further: &[Arc<SyncDevice>]) -> Self {
        let set_count = if further.is_empty() { 0 } else { SLOTS / WAYS };
        Self {
            all: [&first].into_iter().chain(further).cloned().collect(),
            first,
            sets: (0..set_count).map(|_| Default::default()).collect(),
            next_way: Box::default(),
            hasher: RandomState::default(),
        }
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Workers share queues if the kernel has refused some.
    pub fn of_worker(&self, worker: usize) -> &SyncDevice {
        self.all.get(worker).unwrap_or(&self.first)
    }

    /// Records that this worker has read the packet from its queue.
    pub fn record_read(&self, packet: &[u8], worker: usize) {
        let Some((set, tag)) = self.find_set(packet) else { return };
        let entry = tag | worker as u16;
        let own = set.iter().find(|slot| slot.load(Relaxed) & !QUEUE_MASK == tag);
        let slot = own.or_else(|| set.get(self.next_way.fetch_add(1, Relaxed) % WAYS));
        // Other workers keep their copy of the cache line unless it is written.
        if let Some(slot) = slot.filter(|slot| slot.load(Relaxed) != entry) {
            slot.store(entry, Relaxed);
        }
    }

    /// The queue to write the packet to. A new flow gets the worker's own.
    pub fn for_write(&self, packet: &[u8], worker: usize) -> &SyncDevice {
        let known = self.find_set(packet).and_then(|(set, tag)| {
            set.iter().map(|slot| slot.load(Relaxed) ^ tag).find(|queue| *queue <= QUEUE_MASK)
        });
        self.of_worker(known.map_or(worker, usize::from))
    }

    /// Like the kernel's hash, it is the same for both directions, and ignores the ports of a first fragment.
    fn find_set(&self, packet: &[u8]) -> Option<(&[AtomicU16; WAYS], u16)> {
        if self.sets.is_empty() {
            return None;
        }
        let (source, destination, _) = addresses(packet)?;
        let (from, to) = match content(packet).filter(|_| later_fragments(packet).is_none()) {
            Some(Content::Tcp { from, to, .. } | Content::Udp { from, to }) => (from, to),
            _ => (0, 0),
        };
        let ends = [(source, from), (destination, to)];
        let [one, other] = ends.map(|end| self.hasher.hash_one(end));
        let hash = one.wrapping_add(other);
        // No tag is 0, which marks an empty slot.
        let tag = ((hash >> 48) as u16 & !QUEUE_MASK).max(QUEUE_MASK + 1);
        Some((self.sets.get(hash as usize % (SLOTS / WAYS))?, tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::VNET_BYTES;
    use cvlan_system::tun_device::{Tun, TunDevice};
    use cvlan_testkit::namespaces::{Netns, ip};
    use cvlan_testkit::until_blocking;
    use std::collections::BTreeSet;
    use std::net::UdpSocket;
    use std::os::fd::AsFd;

    /// The next IPv4 packet in any queue, with that queue.
    fn read(queues: &TunQueues) -> (usize, Vec<u8>) {
        let read_queue = |worker| {
            let mut frame = vec![0; 2_000];
            let length = queues.of_worker(worker).recv(&mut frame).ok()?;
            frame.truncate(length);
            queues.record_read(&frame[VNET_BYTES..], worker);
            (frame[VNET_BYTES] == 0x45).then_some((worker, frame))
        };
        until_blocking("a packet", || (0..queues.count()).find_map(read_queue).ok_or(String::new()))
    }

    #[test]
    fn a_flow_keeps_its_queue_after_a_reply_and_the_fragments_of_a_datagram_share_one() {
        let Some(host) = Netns::new("queues") else {
            return cvlan_testkit::skip("no network namespaces can be made here");
        };
        let netns = std::fs::File::open(format!("/run/netns/{}", host.0)).unwrap();
        rustix::thread::move_into_link_name_space(netns.as_fd(), None).unwrap();
        let tun = Tun::open("cvlan0", 1_420, 4).unwrap();
        ip(&format!("-n {} addr add 10.77.0.1/24 dev cvlan0", host.0));
        let queues = TunQueues::new(tun.packets(), tun.further_queues());

        let mut used = BTreeSet::new();
        for n in 2..66 {
            let flow = UdpSocket::bind("10.77.0.1:0").unwrap();
            flow.connect((format!("10.77.0.{n}"), 9)).unwrap();
            flow.send(b"request").unwrap();
            let (queue, mut frame) = read(&queues);
            used.insert(queue);

            // Swapping the addresses and the ports keeps both checksums.
            frame[VNET_BYTES + 12..][..8].rotate_left(4);
            frame[VNET_BYTES + 20..][..4].rotate_left(2);
            queues.for_write(&frame[VNET_BYTES..], (queue + 1) % 4).send(&frame).unwrap();
            flow.send(b"request").unwrap();
            assert_eq!(read(&queues).0, queue);

            flow.send(&[0; 4_000]).unwrap();
            assert_eq!(BTreeSet::from([(); 3].map(|()| read(&queues).0)).len(), 1);
        }
        assert!(used.len() > 1);
    }
}
