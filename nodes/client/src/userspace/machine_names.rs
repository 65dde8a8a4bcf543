//! Resolves the names of the CVLAN's machines, as sent by `cvlan-ctrl`. Outside userspace mode they
//! are in `/etc/hosts`.

use cvlan_core::name::DOMAIN;
use cvlan_link::network_map::SharedMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum time that a lookup waits for `cvlan-ctrl`, which may start later.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The current names, shared between clones.
#[derive(Clone, Default)]
pub struct MachineNames(SharedMap);

impl MachineNames {
    pub(crate) fn new(map: SharedMap) -> Self {
        Self(map)
    }

    /// Resolves a name such as `db.office.internal`. Returns `None` if it is not a machine in the
    /// CVLAN.
    pub(super) async fn find(&self, host: &str) -> Option<Vec<IpAddr>> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let is_internal =
            |zone: &str| zone.strip_suffix(DOMAIN).is_some_and(|rest| rest.ends_with('.'));
        let (machine, zone) = host.split_once('.').filter(|(_, zone)| is_internal(zone))?;
        let mut map = self.0.subscribe();
        let ready = map.wait_for(|map| map.own().is_some_and(|own| !own.name.is_empty()));
        let map = timeout(READY_TIMEOUT, ready).await.ok()?.ok()?;
        map.resolve_name(machine).filter(|_| map.zones().iter().any(|own| own == zone))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_proto::v1;
    use uuid::Uuid;

    fn peer(id: u128, name: &str, ipv4: &str) -> v1::Peer {
        let node_id = Uuid::from_u128(id).to_string();
        v1::Peer { node_id, name: name.into(), ipv4: ipv4.into(), ..v1::Peer::default() }
    }

    #[tokio::test]
    async fn names_follow_their_machines() {
        let names = MachineNames::default();
        let own = v1::Self_ {
            name: "web".into(),
            addresses: vec!["10.0.0.2/24".into(), "fd00::2/64".into()],
            tenant: "acme".into(),
            cvlan: "office".into(),
            ..v1::Self_::default()
        };
        names.0.apply_full(Some(&own), &[peer(1, "db", "10.0.0.3"), peer(2, "log", "10.0.0.4")]);
        let check = async |host: &str, expected: &str| {
            let found = names.find(host).await.unwrap_or_default();
            let found: Vec<String> = found.iter().map(ToString::to_string).collect();
            assert_eq!(found.join(" "), expected, "{host}");
        };
        check("db.office.internal", "10.0.0.3").await;
        check("DB.Office.acme.INTERNAL.", "10.0.0.3").await;
        check("web.office.internal", "10.0.0.2 fd00::2").await;
        for other in ["db", "db.internal", "db.lab.internal", "d.office.internal", "db.office.com"]
        {
            check(other, "").await;
        }
        // The two machines swap names in one step.
        names.0.apply_delta(None, &[peer(1, "log", "10.0.0.3"), peer(2, "db", "10.0.0.4")], &[]);
        check("db.office.internal", "10.0.0.4").await;
        check("log.office.internal", "10.0.0.3").await;
        names.0.apply_delta(None, &[], &[Uuid::from_u128(2)]);
        check("db.office.internal", "").await;
    }
}
