//! The Linux TUN device.

use crate::interfaces::interface_exists;
use crate::tun_device::TunDevice;
use rustix::io::Errno;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};
use tun_rs::{DeviceBuilder, SyncDevice};

pub struct Tun {
    first: Arc<SyncDevice>,
    further: Vec<Arc<SyncDevice>>,
}

fn open_first_queue(ifname: &str, mtu: u16, is_multi_queue: bool) -> io::Result<SyncDevice> {
    let builder = DeviceBuilder::new().name(ifname).mtu(mtu).offload(true);
    let device = builder.multi_queue(is_multi_queue).build_sync()?;
    device.set_nonblocking(true)?;
    Ok(device)
}

fn add_queue(device: &SyncDevice) -> io::Result<Arc<SyncDevice>> {
    let queue = device.try_clone()?;
    queue.set_nonblocking(true)?;
    Ok(Arc::new(queue))
}

impl TunDevice for Tun {
    fn open(ifname: &str, mtu: u16, queues: usize) -> io::Result<Self> {
        // With several queues, the kernel would let us join the device of another daemon.
        let exists = interface_exists(ifname);
        let first = match (queues > 1 && !exists).then(|| open_first_queue(ifname, mtu, true)) {
            Some(Ok(first)) => first,
            Some(Err(_)) | None => open_first_queue(ifname, mtu, false).map_err(|error| {
                // The kernel reports another daemon's multi-queue device as an invalid argument.
                let is_busy = Errno::from_io_error(&error) == Some(Errno::INVAL)
                    && tun_owner(ifname).is_some();
                if is_busy { Errno::BUSY.into() } else { error }
            })?,
        };

        let further = (1..queues).map_while(|_| add_queue(&first).ok());
        let further: Vec<_> = further.collect();
        if 1 + further.len() < queues {
            tracing::info!(
                "{ifname} has {} of {queues} queues, because it existed already or the kernel \
                 refuses more; sending uses that many cores",
                1 + further.len()
            );
        }
        // The root helper recognises the agent's devices by their owner. A sandboxed kernel may not support one.
        let _ = first.user(rustix::process::geteuid().as_raw().cast_signed());
        Ok(Self { first: Arc::new(first), further })
    }

    fn packets(&self) -> Arc<SyncDevice> {
        self.first.clone()
    }

    fn further_queues(&self) -> &[Arc<SyncDevice>] {
        &self.further
    }

    fn index(&self) -> io::Result<u32> {
        self.first.if_index()
    }

    /// After removal, the descriptor is bound to no device.
    fn is_removed(&self) -> bool {
        self.first.name().is_err()
    }
}

/// The user id that owns a TUN device, or -1 if it has no owner. Returns `None` for any other interface.
pub fn tun_owner(ifname: &str) -> Option<i64> {
    let file = Path::new("/sys/class/net").join(ifname).join("owner");
    fs::read_to_string(file).ok()?.trim().parse().ok()
}
