//! An isolated network: one namespace per member, connected by veth pairs to a bridge in the
//! driver's namespace.
//!
//! ```text
//!  cvtPID-m1 ─┐
//!  cvtPID-m2 ─┼─ bridge in cvtPID-hub: 198.18.0.254, the driver        members: 198.18.0.1 … 3
//!  cvtPID-m3 ─┘
//! ```
//! 198.18.0.0/15 is reserved for benchmarks (RFC 2544). None of this is visible from the host's
//! namespace, and cleanup removes only the names that were created.

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Stdio};

/// The port of the peer listener.
pub const CLUSTER_PORT: u16 = 8445;

/// The driver's address.
pub const HUB: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 254);

/// Number of members.
pub const MEMBERS: usize = 3;

/// Runs a program. On failure, its stderr becomes the error.
pub fn run(program: &str, args: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output()
        .with_context(|| program.to_owned())?;
    if !output.status.success() {
        bail!("{program} {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn nft(namespace: &str, rules: &str) -> anyhow::Result<()> {
    let mut nft = Command::new("ip");
    nft.args(["netns", "exec", namespace, "nft", "-f", "-"]).stdin(Stdio::piped());
    let mut nft = nft.spawn().context("nft")?;
    let mut stdin = nft.stdin.take().context("nft has no stdin")?;
    stdin.write_all(rules.as_bytes())?;
    drop(stdin);
    if !nft.wait()?.success() {
        bail!("nft rejected: {rules}");
    }
    Ok(())
}

/// The direction of a partition, as seen from the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Both,
    /// Packets from the member are lost.
    Out,
    /// Packets to the member are lost.
    In,
}

/// The namespace names of one network.
#[derive(Clone, Debug)]
pub struct Net {
    id: String,
}

impl Net {
    /// Derives the names from `id`, without creating anything.
    pub fn named(id: &str) -> Self {
        Self { id: id.to_owned() }
    }

    /// The namespace in which the driver runs.
    pub fn hub(&self) -> String {
        format!("{}-hub", self.id)
    }

    /// Returns the namespace of member `at` (zero-based).
    pub fn namespace(&self, at: usize) -> String {
        format!("{}-m{}", self.id, at + 1)
    }

    /// Returns the address at which member `at` listens.
    pub fn address(at: usize, port: u16) -> SocketAddr {
        SocketAddr::from(([198, 18, 0, at as u8 + 1], port))
    }

    fn all(&self) -> Vec<String> {
        (0..MEMBERS).map(|at| self.namespace(at)).chain([self.hub()]).collect()
    }

    /// Fails if creating a namespace is not permitted.
    pub fn check_permitted(&self) -> anyhow::Result<()> {
        run("ip", &["netns", "add", &self.hub()])?;
        run("ip", &["netns", "delete", &self.hub()]).map(drop)
    }

    /// Creates the namespaces, the bridge and the links.
    pub fn create(&self) -> anyhow::Result<()> {
        for ns in self.all() {
            run("ip", &["netns", "add", &ns])?;
            run("ip", &["-n", &ns, "link", "set", "lo", "up"])?;
        }
        let hub = self.hub();
        run("ip", &["-n", &hub, "link", "add", "hub", "type", "bridge"])?;
        run("ip", &["-n", &hub, "address", "add", &format!("{HUB}/24"), "dev", "hub"])?;
        run("ip", &["-n", &hub, "link", "set", "hub", "up"])?;
        for at in 0..MEMBERS {
            let (ns, end, ip) =
                (self.namespace(at), format!("m{}", at + 1), Self::address(at, 0).ip());
            run(
                "ip",
                &[
                    "link", "add", &end, "netns", &hub, "type", "veth", "peer", "name", "eth0",
                    "netns", &ns,
                ],
            )?;
            run("ip", &["-n", &hub, "link", "set", &end, "master", "hub"])?;
            run("ip", &["-n", &hub, "link", "set", &end, "up"])?;
            run("ip", &["-n", &ns, "address", "add", &format!("{ip}/24"), "dev", "eth0"])?;
            run("ip", &["-n", &ns, "link", "set", "eth0", "up"])?;
        }
        Ok(())
    }

    /// Kills the remaining processes in the namespaces, and removes the namespaces.
    pub fn remove(&self) {
        for ns in self.all() {
            let pids = run("ip", &["netns", "pids", &ns]).unwrap_or_default();
            for pid in pids.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)) {
                // The process may already have exited.
                let _ = kill_process(pid, Signal::KILL);
            }
            if let Err(error) = run("ip", &["netns", "delete", &ns]) {
                eprintln!("{error:#}");
            }
        }
    }

    /// Drops `percent` of a member's cluster packets, with all members or with one other, in one
    /// direction or both.
    pub fn cut(
        &self,
        at: usize,
        other: Option<usize>,
        direction: Direction,
        percent: u32,
    ) -> anyhow::Result<()> {
        let sampling = if percent < 100 {
            format!("numgen random mod 100 < {percent} ")
        } else {
            String::new()
        };
        let mut rules = "table inet cut {\n".to_owned();
        for (chain, address, lost) in [
            ("output", "daddr", direction != Direction::In),
            ("input", "saddr", direction != Direction::Out),
        ] {
            writeln!(rules, "chain {chain} {{ type filter hook {chain} priority 0;")?;
            let with = other
                .map(|other| format!("ip {address} {} ", Self::address(other, 0).ip()))
                .unwrap_or_default();
            for port in ["dport", "sport"].iter().filter(|_| lost) {
                writeln!(rules, "{with}tcp {port} {CLUSTER_PORT} {sampling}drop")?;
            }
            rules.push_str("}\n");
        }
        rules.push_str("}\n");
        nft(&self.namespace(at), &rules)
    }

    /// Redirects connections between members through the hub. Each route is source member,
    /// destination member and hub port. Direct traffic is reset, which breaks open connections.
    pub fn redirect(&self, routes: &[(usize, usize, u16)]) -> anyhow::Result<()> {
        for at in 0..MEMBERS {
            let (mut send, mut refuse) = (String::new(), String::new());
            for (_, to, port) in routes.iter().filter(|(from, ..)| *from == at) {
                let ip = Self::address(*to, 0).ip();
                writeln!(send, "ip daddr {ip} tcp dport {CLUSTER_PORT} dnat to {HUB}:{port}")?;
                for end in ["dport", "sport"] {
                    writeln!(
                        refuse,
                        "ip daddr {ip} tcp {end} {CLUSTER_PORT} reject with tcp reset"
                    )?;
                }
            }
            let rules = format!(
                "table ip slow {{\nchain send {{ type nat hook output priority -100;\n{send}}}\nchain refuse {{ type filter \
                 hook output priority 0;\n{refuse}}}\n}}\n"
            );
            nft(&self.namespace(at), &rules)?;
        }
        Ok(())
    }

    /// Removes all partitions and redirects.
    pub fn heal(&self) -> anyhow::Result<()> {
        for at in 0..MEMBERS {
            run("ip", &["netns", "exec", &self.namespace(at), "nft", "flush", "ruleset"])?;
        }
        Ok(())
    }
}
