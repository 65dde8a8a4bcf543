//! The kernel's IP forwarding settings (sysctl(8)).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The global forwarding sysctls. IPv6 has no per-interface equivalent.
const IPV4: &str = "/proc/sys/net/ipv4/ip_forward";
const IPV6: &str = "/proc/sys/net/ipv6/conf/all/forwarding";

/// Returns true if forwarding is enabled globally for this family.
pub fn is_forwarding(ipv6: bool) -> bool {
    is_on(Path::new(if ipv6 { IPV6 } else { IPV4 }))
}

/// Returns true if IPv4 packets received on this interface are forwarded.
pub fn is_forwarding_from(interface: &str) -> bool {
    is_on(&switch(interface))
}

/// Enables or disables IPv4 forwarding on this interface. An error names the sysctl.
pub fn forwarding_set(interface: &str, on: bool) -> io::Result<()> {
    set(&switch(interface), on)
}

fn switch(interface: &str) -> PathBuf {
    format!("/proc/sys/net/ipv4/conf/{interface}/forwarding").into()
}

fn is_on(switch: &Path) -> bool {
    fs::read_to_string(switch).is_ok_and(|text| text.trim() != "0")
}

fn set(switch: &Path, on: bool) -> io::Result<()> {
    let written = fs::write(switch, if on { "1" } else { "0" });
    written.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", switch.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_that_is_missing_is_off_and_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let (there, gone) = (folder.path().join("eth0"), folder.path().join("gone0/forwarding"));
        for on in [true, false] {
            set(&there, on).unwrap();
            assert_eq!(is_on(&there), on);
        }
        assert!(!is_on(&gone));
        // The interface may appear later, or may have been removed.
        let error = set(&gone, true).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(error.to_string().contains("gone0/forwarding: "), "{error}");
    }
}
