//! The veth between the devices and the gateway's host. It carries single packets, as a wire does.

use crate::bench::Skipped;
use crate::bench::agents::Namespace;
use crate::bench::hub::HUB;
use crate::bench::process::{START_TIMEOUT, wait};
use anyhow::{Context, ensure};
use cvlan_testkit::RealVpp;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

pub(super) const GATEWAY_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 2);
pub(super) const GATEWAY_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];
/// No interface has these addresses, so only the generator's socket processes the gateway's packets.
pub(super) const DEVICES_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 3);
pub(super) const DEVICES_MAC: [u8; 6] = [2, 0, 0, 0, 0, 3];
pub(super) const GENERATOR_CORE: usize = 0;
/// The manual's `startup.conf` puts VPP's thread there.
pub(super) const GATEWAY_CORE: usize = 1;

pub(super) struct Uplink {
    /// The namespace of the generator and the controller.
    pub outside: Namespace,
    pub host: Arc<Namespace>,
    /// The name of both ends. It is unique, because it identifies the NAPI thread.
    pub name: String,
}

impl Uplink {
    pub fn new() -> anyhow::Result<Self> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let name = format!("g{:x}x{:x}", std::process::id(), CREATED.fetch_add(1, Relaxed));
        let outside = Namespace::new()?;
        let host = Arc::new(Namespace::new()?);
        outside.ip(&format!(
            "link add {name} type veth peer name {name} netns {}",
            host.holder.0.id()
        ))?;
        host.ip(&format!("link set {name} address {}", format_mac(GATEWAY_MAC)))?;
        for end in [&outside, &*host] {
            end.ip("link set lo up")?;
            end.ip(&format!("link set {name} gso_max_segs 1 up"))?;
        }
        outside.ip(&format!("address add {HUB}/24 dev {name}"))?;
        // A veth computes no checksums. It uses NAPI if it has GRO, and its peer has no TSO.
        shell(&outside, &format!("ethtool -K {name} tx off"))?;
        shell(&host, &format!("ethtool -K {name} gro on"))?;
        Ok(Self { outside, host, name })
    }

    /// Gives the host's end to its kernel.
    pub fn attach_kernel(&self) -> anyhow::Result<()> {
        let name = &self.name;
        let mac = format_mac(DEVICES_MAC);
        self.host.ip(&format!("address add {GATEWAY_ADDRESS}/24 dev {name}"))?;
        self.host.ip(&format!("neighbour add {DEVICES_ADDRESS} lladdr {mac} dev {name}"))
    }

    /// Gives the host's end to a new VPP.
    pub fn attach_vpp(&self, dir: &Path) -> anyhow::Result<RealVpp> {
        let missing = || Skipped("set VPP_BIN to the program `vpp` of 24.10".to_owned());
        let command = Command::new(RealVpp::program().ok_or_else(missing)?);
        let manual = RealVpp::uplink(&self.name, GATEWAY_ADDRESS);
        let mac = format_mac(DEVICES_MAC);
        let commands = format!("{manual}\nset ip neighbor uplink {DEVICES_ADDRESS} {mac} static");
        let vpp = self.host.run_inside(|| Ok(RealVpp::start_with(&commands, &[], command, dir)))?;
        wait("VPP has its uplink", START_TIMEOUT, || {
            vpp.cli("show ip neighbors").ok().filter(|neighbours| neighbours.contains(&mac))
        })?;
        Ok(vpp)
    }

    /// Moves the host's receive processing to a kernel thread on the gateway's core, and returns its process id.
    ///
    /// A veth otherwise receives in a softirq of the sender, which would charge the gateway's kernel work to the generator.
    /// Like a softirq, the thread preempts the gateway.
    pub fn start_napi_thread(&self) -> anyhow::Result<u32> {
        let name = &self.name;
        let enable = format!("mount -t sysfs sysfs /sys; echo 1 >/sys/class/net/{name}/threaded");
        shell(&self.host, &format!("unshare --mount sh -ec '{enable}'"))?;

        let prefix = format!("napi/{name}-");
        let thread = std::fs::read_dir("/proc")?.flatten().find(|process| {
            std::fs::read_to_string(process.path().join("comm"))
                .is_ok_and(|it| it.starts_with(&prefix))
        });
        let id = thread
            .context("the uplink has no NAPI thread")?
            .file_name()
            .to_string_lossy()
            .parse()?;
        self.pin(id)?;
        shell(&self.host, &format!("chrt --fifo --pid 1 {id}"))?;
        Ok(id)
    }

    /// Confines all threads of a process to the gateway's core.
    pub fn pin(&self, process: u32) -> anyhow::Result<()> {
        shell(&self.host, &format!("taskset --all-tasks --cpu-list --pid {GATEWAY_CORE} {process}"))
    }
}

fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

fn shell(at: &Namespace, line: &str) -> anyhow::Result<()> {
    let output = at.run_inside(|| Ok(Command::new("sh").args(["-c", line]).output()?))?;
    ensure!(
        output.status.success(),
        Skipped(format!("{line}: {}", String::from_utf8_lossy(&output.stderr).trim()))
    );
    Ok(())
}
