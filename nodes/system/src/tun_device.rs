//! The TUN device through which this process exchanges packets with the machine's network stack.

use std::io;
use std::sync::Arc;
use tun_rs::SyncDevice;

pub use crate::platform::{Tun, tun_owner};

/// A TUN device of this process.
pub trait TunDevice: Sized {
    /// Creates a device with this name and an MTU of `mtu` bytes. It has up to `queues` queues, as far as the system allows.
    fn open(ifname: &str, mtu: u16, queues: usize) -> io::Result<Self>;

    /// A non-blocking handle for reading and writing packets. The device is removed when the last
    /// handle is dropped.
    fn packets(&self) -> Arc<SyncDevice>;

    /// The same for each queue after the first.
    fn further_queues(&self) -> &[Arc<SyncDevice>];

    /// The interface index.
    fn index(&self) -> io::Result<u32>;

    /// Returns true once another program has removed the device.
    fn is_removed(&self) -> bool;
}
