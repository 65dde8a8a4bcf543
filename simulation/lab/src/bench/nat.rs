//! Routers between a machine and the internet. Their uplink is the interface `wan`.

use super::agents::Namespace;
use anyhow::{Context, bail};
use std::io::Write;
use std::process::{Command, Stdio};

/// The kind of NAT or firewall between a machine and the internet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Router {
    None,
    /// Stateful firewall without NAT.
    Firewall,
    /// Forwards all inbound traffic for the port.
    FullCone,
    /// Accepts packets from any address that the machine has sent to.
    AddressRestricted,
    /// Accepts only replies, like a typical home router.
    PortRestricted,
    /// Maps a different port for each destination.
    Symmetric,
    NoUdp,
}

impl Router {
    /// The nftables rules for the machine itself, or for the router in front of it.
    pub(super) fn rules(self) -> String {
        let (mut before, mut after, mut more) = (String::new(), "masquerade", String::new());
        let forward = |port: &str| {
            format!(
                "chain before {{ type nat hook prerouting priority dstnat; \
                 iifname wan {port} dnat to 192.168.0.2; }}\n"
            )
        };
        match self {
            Router::None => return String::new(),
            Router::Firewall => {
                return "table inet guard { chain input { type filter hook input priority 0; \
                    policy drop; ct state established,related accept; iifname != wan accept; }\n}\n"
                    .to_owned();
            }
            Router::FullCone => before = forward("udp dport 51820"),
            Router::AddressRestricted => {
                before = forward("ip saddr @seen udp dport 51820");
                more = "set seen { type ipv4_addr; flags dynamic,timeout; timeout 60s; }\n\
                    chain note { type filter hook forward priority -5; \
                    iifname lan meta l4proto udp update @seen { ip daddr }; }\n"
                    .to_owned();
            }
            Router::PortRestricted => {}
            Router::Symmetric => after = "masquerade fully-random",
            Router::NoUdp => {
                more = "chain block { type filter hook forward priority -5; \
                    meta l4proto udp drop; }\n"
                    .to_owned();
            }
        }
        format!(
            "table ip translation {{\n{more}{before}\
             chain after {{ type nat hook postrouting priority srcnat; oifname wan {after}; }}\n}}\n\
             table inet guard {{\n\
             chain input {{ type filter hook input priority 0; policy drop; \
             ct state established,related accept; iifname lan accept; }}\n\
             chain forward {{ type filter hook forward priority 0; policy drop; \
             ct state established,related accept; iifname lan accept; ct status dnat accept; }}\n}}\n"
        )
    }
}

/// Creates a LAN behind a router.
pub(super) fn lan(router: &Namespace) -> anyhow::Result<Namespace> {
    let lan = Namespace::new()?;
    router.ip(&format!("link add lan type veth peer name lan netns {}", lan.holder.0.id()))?;
    for (namespace, own) in [(router, "192.168.0.1/24"), (&lan, "192.168.0.2/24")] {
        namespace.ip(&format!("address add {own} dev lan"))?;
        namespace.ip("link set lan up")?;
    }
    lan.ip("link set lo up")?;
    lan.ip("route add default via 192.168.0.1")?;
    router.run_inside(|| Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?))?;
    Ok(lan)
}

pub(super) fn load_nft_rules(at: &Namespace, rules: &str) -> anyhow::Result<()> {
    at.run_inside(|| {
        let mut nft = Command::new("nft").args(["-f", "-"]).stdin(Stdio::piped()).spawn()?;
        nft.stdin.take().context("no stdin")?.write_all(rules.as_bytes())?;
        if !nft.wait()?.success() {
            bail!("nft rejected the rules:\n{rules}");
        }
        Ok(())
    })
}
