//! Sysctls on other interfaces, which Linux needs if a CVLAN overlaps a local network. Without
//! them, Linux
//! - answers ARP requests for all its addresses on every interface, so a local host with the same
//!   address would lose its packets to this machine;
//! - sends IPv6 packets for an address that it also holds with that address as their source;
//! - ignores the mark of a packet in its reverse-path check.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// The kernel's default, and the required value.
const OFF: &str = "0";
const ON: &str = "1";

/// The sysctls that this process has enabled.
#[derive(Default)]
pub(crate) struct Sysctls(BTreeSet<PathBuf>);

/// The sysctl that stops an interface from using an address that another host may share.
pub(crate) fn sysctl_path(interface: &str, address: IpAddr) -> PathBuf {
    match address {
        IpAddr::V4(_) => format!("/proc/sys/net/ipv4/conf/{interface}/arp_ignore"),
        IpAddr::V6(_) => format!("/proc/sys/net/ipv6/conf/{interface}/use_oif_addrs_only"),
    }
    .into()
}

/// `src_valid_mark` of each interface with a strict reverse-path filter, except `ifname`.
pub(crate) fn source_mark_sysctls(ifname: &str) -> Vec<PathBuf> {
    let conf = Path::new("/proc/sys/net/ipv4/conf");
    let mode = |dir: &Path| std::fs::read_to_string(dir.join("rp_filter")).unwrap_or_default();
    let global = mode(&conf.join("all"));
    let entries = std::fs::read_dir(conf).into_iter().flatten().flatten().map(|it| it.path());
    let interfaces =
        entries.filter(|dir| !["all", "default", "lo", ifname].iter().any(|it| dir.ends_with(it)));
    // The kernel uses the higher of the two values.
    let strict = interfaces.filter(|dir| mode(dir).trim().max(global.trim()) == ON);
    strict.map(|dir| dir.join("src_valid_mark")).collect()
}

/// Returns true if a strict reverse-path filter on another interface than `ifname` ignores marks.
pub fn filter_ignores_marks(ifname: &str) -> bool {
    let is_off = |path: &PathBuf| std::fs::read_to_string(path).is_ok_and(|it| it.trim() == OFF);
    is_off(&"/proc/sys/net/ipv4/conf/all/src_valid_mark".into())
        && source_mark_sysctls(ifname).iter().any(is_off)
}

/// The ports that the kernel gives to sockets that choose none; all ports if that is unknown.
pub fn ephemeral_ports() -> RangeInclusive<u16> {
    let text =
        std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut ports = text.split_whitespace().map_while(|port| port.parse().ok());
    ports.next().unwrap_or(1)..=ports.next().unwrap_or(u16::MAX)
}

impl Sysctls {
    /// Enables exactly these sysctls, and restores those that are no longer needed.
    pub fn set(&mut self, desired: BTreeSet<PathBuf>) {
        let read = |sysctl_path: &PathBuf| std::fs::read_to_string(sysctl_path).unwrap_or_default();
        for sysctl_path in self.0.difference(&desired) {
            // Unless an administrator has changed it, or the interface is gone.
            if read(sysctl_path).trim() == ON {
                let _ = std::fs::write(sysctl_path, OFF);
            }
        }
        let mut on = BTreeSet::new();
        for sysctl_path in desired {
            if self.0.contains(&sysctl_path) {
                on.insert(sysctl_path);
            } else if read(&sysctl_path).trim() == OFF {
                match std::fs::write(&sysctl_path, ON) {
                    Ok(()) => _ = on.insert(sysctl_path),
                    Err(error) => tracing::warn!(
                        "cannot enable {}: {error}; hosts whose addresses the CVLAN also uses may \
                         be unreachable. Set the sysctl to 1",
                        sysctl_path.display()
                    ),
                }
            }
        }
        self.0 = on;
    }
}

impl Drop for Sysctls {
    fn drop(&mut self) {
        self.set(BTreeSet::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sysctls_enabled_here_are_disabled_again() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let texts = || ["a", "b", "c"].map(|name| std::fs::read_to_string(file(name)).unwrap());
        for (name, text) in [("a", "0\n"), ("b", "0\n"), ("c", "1\n")] {
            std::fs::write(file(name), text).unwrap();
        }
        let mut switches = Sysctls::default();
        switches.set(["a", "b", "c", "gone"].map(file).into());
        assert_eq!(texts(), ["1", "1", "1\n"]);
        std::fs::write(file("b"), "2").unwrap();
        switches.set([file("a")].into());
        assert_eq!(texts(), ["1", "2", "1\n"]);
        drop(switches);
        assert_eq!(texts(), ["0", "2", "1\n"]);
    }
}
