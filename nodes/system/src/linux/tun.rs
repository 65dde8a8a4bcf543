//! The Linux TUN device.

use super::tun_keeper::{KeptDevice, StandbyKeeper, start_keeper};
use crate::interfaces::interface_exists;
use crate::tun_device::TunDevice;
use rustix::io::Errno;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};
use tun_rs::{DeviceBuilder, SyncDevice};

pub struct Tun {
    first: Arc<SyncDevice>,
    further: Vec<Arc<SyncDevice>>,
    /// Only such a device can be kept, because the next daemon attaches while the keeper still has its queue.
    is_multi_queue: bool,
    is_inherited: bool,
    standby: Option<StandbyKeeper>,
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
        // The kernel would also let us attach queues to the device of a running daemon.
        let exists = interface_exists(ifname);
        let kept = exists.then(|| KeptDevice::claim(ifname)).flatten();
        let shared = (!exists || kept.is_some()).then(|| open_first_queue(ifname, mtu, true));
        let is_multi_queue = matches!(shared, Some(Ok(_)));
        let first = match shared {
            Some(Ok(first)) => first,
            Some(Err(_)) | None => open_first_queue(ifname, mtu, false).map_err(|error| {
                // The kernel reports another daemon's multi-queue device as an invalid argument.
                let is_busy = Errno::from_io_error(&error) == Some(Errno::INVAL)
                    && tun_owner(ifname).is_some();
                if is_busy { Errno::BUSY.into() } else { error }
            })?,
        };
        let is_inherited = kept.is_some();
        kept.map_or(Ok(()), KeptDevice::end_keeper)?;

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
        Ok(Self { first: Arc::new(first), further, is_multi_queue, is_inherited, standby: None })
    }

    fn is_inherited(&self) -> bool {
        self.is_inherited
    }

    fn keep_after_crash(&mut self) -> io::Result<()> {
        if self.is_multi_queue {
            self.standby = Some(StandbyKeeper::start(self.first.as_fd())?);
        }
        Ok(())
    }

    fn hand_over(self) -> io::Result<()> {
        drop((self.further, self.standby));
        if self.is_multi_queue { start_keeper(self.first.as_fd()) } else { Ok(()) }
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
