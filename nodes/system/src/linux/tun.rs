//! The Linux TUN device.

use crate::tun_device::TunDevice;
use std::io;
use std::sync::Arc;
use tun_rs::{DeviceBuilder, SyncDevice};

pub struct Tun(Arc<SyncDevice>);

impl TunDevice for Tun {
    fn open(ifname: &str, mtu: u16) -> io::Result<Self> {
        let device = DeviceBuilder::new().name(ifname).mtu(mtu).offload(true).build_sync()?;
        device.set_nonblocking(true)?;
        Ok(Self(Arc::new(device)))
    }

    fn packets(&self) -> Arc<SyncDevice> {
        self.0.clone()
    }

    fn index(&self) -> io::Result<u32> {
        self.0.if_index()
    }

    /// After removal, the descriptor is bound to no device.
    fn is_removed(&self) -> bool {
        self.0.name().is_err()
    }
}
