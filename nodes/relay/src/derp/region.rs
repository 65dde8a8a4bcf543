//! The DERP region of an app: where it finds STUN and the relay. No I/O.
//!
//! An app verifies a relay's certificate as it does its login server's. It cannot pin ours: a pin
//! rejects a certificate chain, and old apps have no pins. It also tries the next relay only after
//! a TCP error, not after a TLS error. So the region lists the kind of listener at which it logged in.

use cvlan_base::id::CvlanId;
use cvlan_base::net::relay::relays_of;
use std::net::IpAddr;
use url::Url;

/// One entry of the region. An app tries them in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionNode {
    /// Unique among all regions.
    pub name: String,
    /// The DNS name or IP address that the certificate must have.
    pub host: String,
    /// The address to connect to; `None` if the app resolves `host`.
    pub ip: Option<IpAddr>,
    pub derp_port: Option<u16>,
    pub stun_port: Option<u16>,
}

impl RegionNode {
    /// Returns true if an app reaches this entry at the host of the URL.
    pub fn is_at(&self, url: &str) -> bool {
        Listener::parse(url)
            .is_some_and(|it| it.ip == self.ip && (it.ip.is_some() || it.host == self.host))
    }
}

#[derive(Clone, PartialEq, Eq)]
struct Listener {
    host: String,
    ip: Option<IpAddr>,
    port: u16,
}

impl Listener {
    fn parse(url: &str) -> Option<Self> {
        let url = Url::parse(url).ok()?;
        let host = url.host_str()?.trim_matches(['[', ']']);
        Some(Self {
            host: host.to_owned(),
            ip: host.parse().ok(),
            port: url.port_or_known_default()?,
        })
    }

    fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip.is_some_and(|ip| ip.is_loopback())
    }

    fn to_node(&self, index: usize) -> RegionNode {
        RegionNode {
            name: index.to_string(),
            host: self.host.clone(),
            ip: self.ip,
            derp_port: None,
            stun_port: None,
        }
    }
}

/// Describes the region for an app that reaches the controllers at `login_server`, a `HOST[:PORT]`.
/// The URLs are those of all agent listeners and all admin listeners.
pub fn region(
    cvlan: CvlanId,
    login_server: &str,
    node_urls: Vec<String>,
    api_urls: Vec<String>,
) -> Vec<RegionNode> {
    let login = Listener::parse(&format!("https://{login_server}"));
    let is_local_app = login.as_ref().is_some_and(Listener::is_loopback);
    let listeners_of = |urls| -> Vec<Listener> {
        let listeners = relays_of(cvlan, urls).into_iter().filter_map(|url| Listener::parse(&url));
        listeners.filter(|listener| is_local_app || !listener.is_loopback()).collect()
    };
    let agent_listeners = listeners_of(node_urls);
    let other_login = login.filter(|login| !agent_listeners.contains(login));

    // These come first, because an app sends STUN requests only to the first entries.
    let mut nodes = Vec::new();
    for listener in &agent_listeners {
        let derp_port = other_login.is_none().then_some(listener.port);
        nodes.push(RegionNode {
            derp_port,
            stun_port: Some(listener.port),
            ..listener.to_node(nodes.len())
        });
    }

    if let Some(login) = other_login {
        for listener in relays_beside(login, &agent_listeners, listeners_of(api_urls)) {
            nodes.push(RegionNode {
                derp_port: Some(listener.port),
                ..listener.to_node(nodes.len())
            });
        }
    }
    nodes
}

/// The login server, then its counterparts at the other controllers.
fn relays_beside(
    login: Listener,
    agent_listeners: &[Listener],
    admin_listeners: Vec<Listener>,
) -> Vec<Listener> {
    // Controllers that share one name advertise their own addresses only to agents.
    let by_address = agent_listeners.iter().filter(|listener| listener.ip.is_some());
    let by_address = by_address.map(|listener| Listener { port: login.port, ..listener.clone() });

    let mut relays = vec![login.clone()];
    for mut listener in by_address.chain(admin_listeners) {
        // A listener presents its public certificate only to a client that asks for that name.
        if listener.ip.is_some() && login.ip.is_none() {
            listener.host = login.host.clone();
        }
        if !relays.contains(&listener) {
            relays.push(listener);
        }
    }
    relays
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    const CVLAN: CvlanId = CvlanId(Uuid::from_u128(1));

    fn describe(login_server: &str, node_urls: &[&str], api_urls: &[&str]) -> Vec<String> {
        let urls = |hosts: &[&str]| hosts.iter().map(|host| format!("https://{host}")).collect();
        let line = |node: RegionNode| {
            let ip = node.ip.map(|ip| ip.to_string()).filter(|ip| *ip != node.host);
            let derp = node.derp_port.map(|port| format!("derp={port}"));
            let stun = node.stun_port.map(|port| format!("stun={port}"));
            [Some(node.host), ip, derp, stun].into_iter().flatten().collect::<Vec<_>>().join(" ")
        };
        region(CVLAN, login_server, urls(node_urls), urls(api_urls)).into_iter().map(line).collect()
    }

    #[test]
    fn an_app_at_an_agent_listener_meets_the_agents_at_their_relay() {
        let hosts = ["a.test:8444", "b.test:8444", "c.test:8444"];
        let of_agents = relays_of(CVLAN, hosts.map(|host| format!("https://{host}")).to_vec());
        let line = |url: &String| url.replace("https://", "").replace(':', " derp=8444 stun=");
        let expected: Vec<String> = of_agents.iter().map(line).collect();

        for login_server in ["a.test:8444", "C.test:8444", ""] {
            assert_eq!(describe(login_server, &hosts, &["a.test"]), expected);
        }
    }

    #[test]
    fn an_app_at_the_web_ui_gets_only_relays_with_its_certificate() {
        assert_eq!(
            describe("vpn.test", &["192.0.2.1:8444"], &["vpn.test:443", "127.0.0.1:8443"]),
            ["192.0.2.1 stun=8444", "vpn.test derp=443", "vpn.test 192.0.2.1 derp=443"]
        );
        assert_eq!(
            describe("[2001:db8::1]:8443", &["a.test:8444"], &["[2001:db8::2]:8443"]),
            ["a.test stun=8444", "2001:db8::1 derp=8443", "2001:db8::2 derp=8443"]
        );
    }
}
