//! The certificates to which a change entitles nodes, and those that it ends. It compares two states, so commands, files and reverts get the same notes.

use cvlan_core::id::{NodeId, TenantId};
use cvlan_core::state::name_table::NameEntry;
use cvlan_core::state::{State, TenantState};
use cvlan_proto::v1::ChangeNote;
use std::collections::BTreeSet;

/// The code of a note about nodes that can obtain further certificates.
pub const GRANTS_CERTIFICATES: &str = "grants_certificates";
/// The code of a note about a new side effect of such a grant, or about its end.
pub const CERTIFICATE_WARNING: &str = "certificate_warning";

pub fn certificate_notes(before: &State, after: &State, tenant: TenantId) -> Vec<ChangeNote> {
    let Some((before, after)) = before.tenants.get(&tenant).zip(after.tenants.get(&tenant)) else {
        return Vec::new();
    };
    let known_grants = grants(before);
    let known_warnings =
        BTreeSet::from_iter(before.names.records().flat_map(|it| warnings(before, it)));

    let mut notes = Vec::new();
    for record in after.names.records() {
        let Some(name) = after.certificate_name(record) else { continue };
        let gained =
            after.entitled_nodes(record).filter(|it| !known_grants.contains(&(name, it.id)));
        let nodes = Vec::from_iter(BTreeSet::from_iter(gained.map(|node| &*node.name))).join(", ");
        if !nodes.is_empty() {
            let detail = format!(
                "{nodes} can obtain certificates for {name} and *.{name}; a certificate makes \
                 its name public in the Certificate Transparency logs"
            );
            notes.push(note(record, GRANTS_CERTIFICATES, detail));
        }
        let new = warnings(after, record).into_iter().filter(|it| !known_warnings.contains(it));
        notes.extend(new.map(|warning| note(record, CERTIFICATE_WARNING, warning)));
    }
    notes.extend(ended_renewals(before, after));
    notes
}

/// Only a record that has had a challenge has certificates to renew.
fn ended_renewals(before: &TenantState, after: &TenantState) -> Vec<ChangeNote> {
    let remaining = grants(after);
    let describe = |record: &NameEntry| {
        let name = before.certificate_name(record)?;
        let lost = before.entitled_nodes(record).filter(|it| !remaining.contains(&(name, it.id)));
        let nodes = BTreeSet::from_iter(
            lost.filter(|it| after.nodes.contains_key(&it.id)).map(|it| &*it.name),
        );
        let nodes = Some(Vec::from_iter(nodes).join(", ")).filter(|it| !it.is_empty())?;
        record.certificates(before)?.last_challenge_at?;
        let detail = format!(
            "{nodes} can no longer renew certificates for {name}; issued ones stay valid until they expire"
        );
        Some(note(record, CERTIFICATE_WARNING, detail))
    };
    before.names.records().filter_map(|record| describe(record)).collect()
}

fn note(record: &NameEntry, code: &str, detail: String) -> ChangeNote {
    ChangeNote {
        kind: "name".to_owned(),
        id: record.id.text(),
        name: record.name.labels().to_owned(),
        field: String::new(),
        code: code.to_owned(),
        detail,
    }
}

fn grants(tenant: &TenantState) -> BTreeSet<(&str, NodeId)> {
    let named = tenant.names.records().filter_map(|it| Some((tenant.certificate_name(it)?, it)));
    named
        .flat_map(|(name, record)| tenant.entitled_nodes(record).map(move |it| (name, it.id)))
        .collect()
}

fn warnings(tenant: &TenantState, record: &NameEntry) -> Vec<String> {
    record.certificates(tenant).map(|it| it.warnings).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_core::Actor;
    use cvlan_core::testing::dns::{challenge, delete, edit, record, set_zone, world};
    use cvlan_core::testing::{node, tenant};

    #[test]
    fn only_a_new_grant_and_a_new_side_effect_get_a_note() {
        let mut w = world();
        w.ok(set_zone(1, "tls.example.net"));
        w.ok(record(11, "used.tls.example.net", "web"));
        w.when(Actor::Node(node(1), "web".into()), challenge([1; 32], "used.tls.example.net", 1))
            .unwrap();
        for (command, expected) in [
            (record(1, "wiki", "web"), &[][..]),
            (record(2, "wiki.example.org", "web"), &[]),
            // A device and an address obtain no certificate.
            (record(3, "db.a.tls.example.net", "db 192.0.2.1"), &[]),
            (record(4, "wiki.tls.example.net", "web"), &[GRANTS_CERTIFICATES]),
            (edit(4, "web db", Some("text")), &[]),
            (record(5, "*.wiki.tls.example.net", "web"), &[]),
            (record(6, "*.a.tls.example.net", "web"), &[GRANTS_CERTIFICATES, CERTIFICATE_WARNING]),
            // An earlier record covers the new one.
            (record(7, "db2.a.tls.example.net", "db"), &[CERTIFICATE_WARNING]),
            (record(8, "deep.er.a.tls.example.net", "db"), &[CERTIFICATE_WARNING]),
            (record(9, "xa.tls.example.net", "db"), &[]),
            (record(10, "ip.tls.example.net", "10.0.0.2"), &[CERTIFICATE_WARNING]),
            // Only one of these two has had a challenge.
            (delete(6), &[]),
            (edit(11, "db", None), &[CERTIFICATE_WARNING]),
        ] {
            let before = w.state.clone();
            w.ok(command.clone());
            let notes = certificate_notes(&before, &w.state, tenant(1));
            assert_eq!(
                Vec::from_iter(notes.iter().map(|it| it.code.as_str())),
                expected,
                "{command:?}"
            );
        }
    }
}
