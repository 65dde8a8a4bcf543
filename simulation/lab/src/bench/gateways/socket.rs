//! The generator's packet socket. It sends prepared frames, and counts those that the gateway forwards.

use super::uplink::DEVICES_MAC;
use anyhow::{Context, ensure};
use nix::sys::socket::{MsgFlags, MultiHeaders, bind, recvmmsg};
use rustix::io::Errno;
use rustix::net::sockopt::{
    Timeout, set_socket_recv_buffer_size_force, set_socket_send_buffer_size_force,
    set_socket_timeout,
};
use rustix::net::{
    AddressFamily, MMsgHdr, SendAncillaryBuffer, SendFlags, SocketFlags, SocketType, eth, sendmmsg,
    socket_with,
};
use std::io::{IoSlice, IoSliceMut};
use std::ops::RangeInclusive;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

/// Maximum number of frames in flight. It keeps the vectors of VPP nearly full.
pub(super) const WINDOW: usize = 768;
/// Frames for each system call.
const BURST: usize = 128;
/// Frames in flight count as lost after a silence of this length.
const LOSS_TIMEOUT: Duration = Duration::from_millis(500);
const FLOOD_TIMEOUT: Duration = Duration::from_secs(30);
const READ_TIMEOUT: Duration = Duration::from_millis(2);
const BUFFER_BYTES: usize = 16 << 20;
const FRAME_BYTES_MAX: usize = 1_514;

/// The result of [`PacketSocket::flood`].
#[derive(Default)]
pub(super) struct Flood {
    pub sent: usize,
    pub delivered: usize,
    pub elapsed: Duration,
    /// The gateway's CPU time.
    pub cpu: Duration,
}

impl Flood {
    pub fn extend(&mut self, next: &Self) {
        self.sent += next.sent;
        self.delivered += next.delivered;
        self.elapsed += next.elapsed;
        self.cpu += next.cpu;
    }

    pub fn per_cpu_second(&self) -> f64 {
        self.delivered as f64 / self.cpu.as_secs_f64()
    }
}

pub(super) struct PacketSocket(OwnedFd);

impl PacketSocket {
    pub fn bind(interface: &str) -> anyhow::Result<Self> {
        let socket = socket_with(
            AddressFamily::PACKET,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(eth::IP),
        )?;
        let mut addresses = nix::ifaddrs::getifaddrs()?.filter(|it| it.interface_name == interface);
        let link = addresses.find_map(|it| it.address?.as_link_addr().copied());
        bind(socket.as_raw_fd(), &link.context("the uplink is missing")?)?;
        set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)?;
        set_socket_send_buffer_size_force(&socket, BUFFER_BYTES)?;
        set_socket_timeout(&socket, Timeout::Recv, Some(READ_TIMEOUT))?;
        Ok(Self(socket))
    }

    /// Waits while the veth's ring is full.
    pub fn send(&self, frame: &[u8]) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            match rustix::io::write(&self.0, frame) {
                Err(Errno::NOBUFS) if started.elapsed() < FLOOD_TIMEOUT => std::thread::yield_now(),
                result => return result.map(drop).context("sending a frame to the gateway"),
            }
        }
    }

    /// Reads frames until one is expected. Returns false after `limit`.
    pub fn wait_for(&self, limit: Duration, mut is_expected: impl FnMut(&[u8]) -> bool) -> bool {
        let started = Instant::now();
        let mut buffer = [0; FRAME_BYTES_MAX];
        while started.elapsed() < limit {
            let length = rustix::io::read(&self.0, &mut buffer).ok();
            if length.and_then(|length| buffer.get(..length)).is_some_and(&mut is_expected) {
                return true;
            }
        }
        false
    }

    /// Sends the frames as fast as the gateway forwards them, and counts the frames of these lengths that come back.
    /// It never sleeps, because the gateway would pay for the wake-ups.
    pub fn flood(
        &self,
        frames: &[Vec<u8>],
        lengths: &RangeInclusive<usize>,
        cpu: impl Fn() -> anyhow::Result<Duration>,
    ) -> anyhow::Result<Flood> {
        let slices: Vec<_> = frames.iter().map(|frame| [IoSlice::new(frame)]).collect();
        let mut controls: Vec<_> = frames.iter().map(|_| SendAncillaryBuffer::default()).collect();
        let messages =
            slices.iter().zip(&mut controls).map(|(slice, control)| MMsgHdr::new(slice, control));
        let mut messages: Vec<_> = messages.collect();
        let mut headers = MultiHeaders::preallocate(BURST, None);

        let cpu_before = cpu()?;
        let started = Instant::now();
        let mut progress_at = started;
        let mut sent = 0;
        let mut in_flight = 0;
        let mut delivered = 0;
        while sent < frames.len() || in_flight > 0 {
            ensure!(
                started.elapsed() < FLOOD_TIMEOUT,
                "the gateway forwarded {delivered} of {sent} packets"
            );
            if in_flight + BURST <= WINDOW {
                let burst =
                    messages.get_mut(sent..frames.len().min(sent + BURST)).unwrap_or_default();
                let count = match sendmmsg(&self.0, burst, SendFlags::DONTWAIT) {
                    // The veth's ring is full.
                    Err(Errno::NOBUFS | Errno::AGAIN) => 0,
                    result => result?,
                };
                sent += count;
                in_flight += count;
            }

            let count = self.count_arrivals(&mut headers, lengths);
            delivered += count;
            in_flight = in_flight.saturating_sub(count);
            if count > 0 {
                progress_at = Instant::now();
            } else if progress_at.elapsed() > LOSS_TIMEOUT {
                progress_at = Instant::now();
                in_flight = 0;
            }
        }
        Ok(Flood {
            sent,
            delivered,
            elapsed: started.elapsed(),
            cpu: cpu()?.saturating_sub(cpu_before),
        })
    }

    fn count_arrivals(
        &self,
        headers: &mut MultiHeaders<()>,
        lengths: &RangeInclusive<usize>,
    ) -> usize {
        let mut destinations = [[0; DEVICES_MAC.len()]; BURST];
        let mut slices = destinations.each_mut().map(|mac| [IoSliceMut::new(mac)]);
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_TRUNC;
        let Ok(arrivals) = recvmmsg(self.0.as_raw_fd(), headers, &mut slices, flags, None) else {
            return 0;
        };
        arrivals
            .filter(|it| lengths.contains(&it.bytes) && it.iovs().next() == Some(&DEVICES_MAC[..]))
            .count()
    }
}
