//! The Linux TUN device.

use crate::tun_device::TunDevice;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};
use tun_rs::{DeviceBuilder, SyncDevice};

pub struct Tun(Arc<SyncDevice>);

impl TunDevice for Tun {
    fn open(ifname: &str, mtu: u16) -> io::Result<Self> {
        let device = DeviceBuilder::new().name(ifname).mtu(mtu).offload(true).build_sync()?;
        device.set_nonblocking(true)?;
        // The root helper recognises the agent's devices by their owner. A sandboxed kernel may not support one.
        let _ = device.user(rustix::process::geteuid().as_raw().cast_signed());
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

/// The user id that owns a TUN device, or -1 if it has no owner. Returns `None` for any other interface.
pub fn tun_owner(ifname: &str) -> Option<i64> {
    let file = Path::new("/sys/class/net").join(ifname).join("owner");
    fs::read_to_string(file).ok()?.trim().parse().ok()
}
