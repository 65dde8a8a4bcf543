//! The TUN device through which this process exchanges packets with the machine's network stack.

use std::io;
use std::sync::Arc;
use tun_rs::SyncDevice;

pub use crate::platform::{Tun, remove_kept_device, tun_owner};

/// A TUN device of this process.
pub trait TunDevice: Sized {
    /// Creates a device with this name and an MTU of `mtu` bytes. It has up to `queues` queues, as far as the system allows.
    /// Takes over a device that the previous daemon has kept, or a single-queue device of an administrator.
    fn open(ifname: &str, mtu: u16, queues: usize) -> io::Result<Self>;

    /// Returns true if the previous daemon has kept this device. It then still has that daemon's addresses and routes.
    fn is_inherited(&self) -> bool;

    /// Keeps the device for the next daemon if this process dies.
    fn keep_after_crash(&mut self) -> io::Result<()>;

    /// Keeps the device for the next daemon, for a limited time. Drop all other handles first.
    fn hand_over(self) -> io::Result<()>;

    /// A non-blocking handle for reading and writing packets. The device is removed when the last
    /// handle is dropped, unless it is kept.
    fn packets(&self) -> Arc<SyncDevice>;

    /// The same for each queue after the first.
    fn further_queues(&self) -> &[Arc<SyncDevice>];

    /// The interface index.
    fn index(&self) -> io::Result<u32>;

    /// Returns true once another program has removed the device.
    fn is_removed(&self) -> bool;
}
