//! A link with delay and loss between two TUN devices, because the kernel may lack netem.

use crate::bench::Skipped;
use crate::bench::agents::Namespace;
use cvlan_core::generator::Rng;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{read, write};
use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{Builder, JoinHandle, sleep};
use std::time::{Duration, Instant};
use tun_rs::{DeviceBuilder, SyncDevice};

const ONE_WAY_DELAY: Duration = Duration::from_millis(10);
/// A lossy link drops one of this many packets, in each direction.
const LOSS_ONE_IN: u64 = 100;
/// Length of a device's queue. The link itself has no bandwidth limit.
const DEVICE_PACKETS_MAX: u32 = 5_000;
/// Maximum number of packets in flight in one direction. Further ones wait in the device's queue.
const PACKETS_MAX: usize = 16_384;
/// Maximum number of packets that are read before the due ones are written.
const READS_MAX: usize = 64;
/// A GSO packet with its virtio header.
const PACKET_BYTES_MAX: usize = (1 << 16) + 64;
/// Pause after a read, like a network card's interrupt coalescing. It saves a wake-up for each packet.
const COALESCING_DELAY: Duration = Duration::from_micros(100);
/// How soon an idle link notices that it was dropped.
const STOP_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Kind {
    /// GSO packets stay whole, as between network cards with segmentation and receive offload.
    #[default]
    Offloaded,
    /// The sender's kernel segments them.
    Singly,
    /// Single packets, of which 1 % are lost.
    Lossy,
}

/// One end of a link.
pub(super) struct End<'a> {
    pub at: &'a Namespace,
    pub interface: &'a str,
    /// In a /24.
    pub address: &'a str,
}

/// Dropping it removes both devices.
pub(super) struct Link {
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Link {
    pub fn new(kind: Kind, first: &End, second: &End) -> anyhow::Result<Self> {
        let first = Arc::new(first.create_device(kind)?);
        let second = Arc::new(second.create_device(kind)?);
        let mut link = Self { is_stopped: Arc::default(), threads: Vec::new() };
        for (seed, from, to) in [(1, first.clone(), second.clone()), (2, second, first)] {
            let is_stopped = link.is_stopped.clone();
            let loss = (kind == Kind::Lossy).then_some(Rng(seed));
            let run = move || forward(from.as_fd(), to.as_fd(), loss, &is_stopped);
            link.threads.push(Builder::new().name("link".to_owned()).spawn(run)?);
        }
        Ok(link)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl End<'_> {
    fn create_device(&self, kind: Kind) -> anyhow::Result<SyncDevice> {
        self.at.run_inside(|| {
            let device = DeviceBuilder::new().name(self.interface).mtu(1500);
            let device = device.ipv4(self.address, 24, None).with(|linux| {
                linux.offload(kind == Kind::Offloaded).tx_queue_len(DEVICE_PACKETS_MAX);
            });
            let device = device.build_sync();
            let device = device.map_err(|why| Skipped(format!("creating a TUN device: {why}")))?;
            device.set_nonblocking(true)?;
            Ok(device)
        })
    }
}

/// Forwards one direction. A virtio header passes unchanged with its packet.
fn forward(from: BorrowedFd, to: BorrowedFd, mut loss: Option<Rng>, is_stopped: &AtomicBool) {
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    let mut in_flight = VecDeque::<(Instant, Vec<u8>)>::new();
    while !is_stopped.load(Relaxed) {
        let now = Instant::now();
        let mut reads = 0;
        while reads < READS_MAX
            && in_flight.len() < PACKETS_MAX
            && let Ok(length) = read(from, buffer.as_mut_slice())
        {
            reads += 1;
            if !loss.as_mut().is_some_and(|rng| rng.one_in(LOSS_ONE_IN)) {
                let packet = buffer.get(..length).unwrap_or_default().to_vec();
                in_flight.push_back((now + ONE_WAY_DELAY, packet));
            }
        }
        while let Some((_, packet)) = in_flight.front().filter(|(due, _)| *due <= now) {
            // A device that is still down refuses the packet.
            let _ = write(to, packet);
            in_flight.pop_front();
        }

        if reads == 0 {
            let next = in_flight.front().map(|(due, _)| *due - Instant::now());
            let timeout = Timespec::try_from(next.unwrap_or(STOP_INTERVAL)).unwrap_or_default();
            // The loop repeats an interrupted wait.
            let _ = poll(&mut [PollFd::new(&from, PollFlags::IN)], Some(&timeout));
        } else if reads < READS_MAX {
            sleep(COALESCING_DELAY);
        }
    }
}
