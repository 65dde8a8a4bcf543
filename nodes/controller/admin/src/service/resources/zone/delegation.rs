//! The steps of the check that read the parent domains: NS, CAA and DS records.

use super::caa::{Issuance, Property, evaluate_issuance};
use super::dns_client::{Question, Resolver, Transport, query};
use super::finding::{Finding, OTHER_RESOLVER, PASSED, resolve, resolve_addresses};
use cvlan_core::state::zone::Zone;
use cvlan_proto::v1::ZoneCheckStep;
use domain::base::iana::Rtype;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum number of the parent zone's servers that are queried.
const PARENT_SERVERS_MAX: usize = 3;
/// Maximum time for finding and querying the parent zone, which takes several queries in turn.
const DELEGATION_TIMEOUT: Duration = Duration::from_secs(12);

pub(super) async fn check_delegation(zone: &Zone, resolver: &Resolver) -> ZoneCheckStep {
    let late =
        || Finding::unknown("the parent zone's servers were not found in time", OTHER_RESOLVER);
    let step = timeout(DELEGATION_TIMEOUT, query_parent(zone, resolver)).await;
    step.unwrap_or_else(|_| Err(late()))
        .unwrap_or_else(|finding| finding.into_step("delegation", "the parent zone".to_owned()))
}

/// The name servers of the closest zone above this one.
async fn find_parent_servers(zone: &Zone, resolver: &Resolver) -> Result<Vec<String>, Finding> {
    let mut domain = &*zone.name;
    while !domain.is_empty() {
        domain = domain.split_once('.').map_or("", |(_, parent)| parent);
        let mut servers = resolve(resolver, domain, Rtype::NS).await?.name_servers;
        if !servers.is_empty() {
            servers.sort();
            servers.truncate(PARENT_SERVERS_MAX);
            return Ok(servers);
        }
    }
    Err(Finding::unknown(format!("{} knows no parent zone", resolver.label), OTHER_RESOLVER))
}

/// Evaluates the NS records in the referrals of the parent zone. A resolver would return the zone's own instead.
async fn query_parent(zone: &Zone, resolver: &Resolver) -> Result<ZoneCheckStep, Finding> {
    let question = Question { name: &zone.name, qtype: Rtype::NS, is_recursive: false };
    let servers = find_parent_servers(zone, resolver).await?;
    let responses = join_all(servers.iter().map(|server| async move {
        let address = *resolve_addresses(resolver, server).await.ok()?.first()?;
        let response = query(address, question, Transport::Udp).await.ok()?;
        let is_usable = response.is_conclusive()
            && (response.is_authoritative || !response.name_servers.is_empty());
        is_usable.then(|| (server.clone(), response.name_servers))
    }));
    evaluate_referrals(zone, responses.await.into_iter().flatten()).ok_or_else(|| {
        Finding::unknown(
            format!("this controller gets no answer from {}", servers.join(" or ")),
            format!(
                "allow its outgoing DNS queries, or check from another host: dig +trace {} NS",
                zone.name
            ),
        )
    })
}

/// Takes each server with its NS records. A CA may query any of them, so a wrong one decides.
fn evaluate_referrals(
    zone: &Zone,
    referrals: impl IntoIterator<Item = (String, Vec<String>)>,
) -> Option<ZoneCheckStep> {
    let steps = referrals.into_iter().map(|(server, delegated)| {
        evaluate_delegation(zone, &delegated).into_step("delegation", server)
    });
    steps.min_by_key(|step| step.result == PASSED)
}

fn evaluate_delegation(zone: &Zone, delegated: &[String]) -> Finding {
    let records = |servers: Vec<&String>| {
        Vec::from_iter(servers.iter().map(|server| format!("`{}. NS {server}.`", zone.name)))
            .join(" and ")
    };
    let missing = Vec::from_iter(zone.name_servers.iter().filter(|it| !delegated.contains(it)));
    let surplus = Vec::from_iter(delegated.iter().filter(|it| !zone.name_servers.contains(it)));
    let detail = match delegated {
        [] => "has no NS record for the zone".to_owned(),
        _ => format!("delegates the zone to {}", delegated.join(", ")),
    };
    let edits =
        [("delete", surplus), ("add", missing)].into_iter().filter(|(_, it)| !it.is_empty());
    let edits = Vec::from_iter(edits.map(|(verb, servers)| format!("{verb} {}", records(servers))));
    if edits.is_empty() {
        return Finding::passed(detail);
    }
    Finding::failed(detail, format!("at your DNS provider, {}", edits.join(", and ")))
}

/// The zone has no CAA records, so a CA follows the closest ones above it (RFC 8659 §3).
pub(super) async fn check_caa(zone: &Zone, resolver: &Resolver) -> Option<ZoneCheckStep> {
    let parents =
        Vec::from_iter(zone.name.match_indices('.').filter_map(|(at, _)| zone.name.get(at + 1..)));
    let responses = join_all(parents.iter().map(|name| resolve(resolver, name, Rtype::CAA))).await;
    parents.into_iter().zip(responses).find_map(|(name, response)| {
        let finding = match response {
            Ok(response) if response.caa.is_empty() => return None,
            Ok(response) => evaluate_caa(name, &response.caa),
            Err(finding) => finding,
        };
        Some(finding.into_step("caa", name.to_owned()))
    })
}

fn evaluate_caa(name: &str, properties: &[Property]) -> Finding {
    match evaluate_issuance(properties) {
        Issuance::Allowed(issuers) => Finding::passed(format!("allows {issuers}")),
        Issuance::NoIssuer => Finding::failed(
            "allows no CA to use DNS-01",
            format!(
                "at your DNS provider, add a record such as `{name}. CAA 0 issue \"letsencrypt.org\"`"
            ),
        ),
        Issuance::UnknownTag(tag) => Finding::failed(
            format!("has the unknown critical tag {tag}, which forbids every certificate"),
            "at your DNS provider, correct that CAA record's tag, or set its flags to 0",
        ),
    }
}

/// A CA validates DNSSEC, even if this resolver does not.
pub(super) async fn check_unsigned(zone: &Zone, resolver: &Resolver) -> Option<ZoneCheckStep> {
    let finding = match resolve(resolver, &zone.name, Rtype::DS).await {
        Ok(response) if response.has_ds => Finding::failed(
            "has a DS record for the zone, which is unsigned",
            format!("at your DNS provider, delete the DS records of {}", zone.name),
        ),
        Ok(_) => return None,
        Err(finding) => finding,
    };
    Some(finding.into_step("dnssec", "the parent zone".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_core::testing::dns::{set_zone, words, world};

    #[test]
    fn a_wrong_delegation_names_the_records_to_edit() {
        let mut w = world();
        w.ok(set_zone(1, "z.example"));
        let zone = w.first_tenant().zone.clone().unwrap();
        for (delegated, edits) in [
            ("ns.example.org", ""),
            ("", "add `z.example. NS ns.example.org.`"),
            ("ns.example.org old.example", "delete `z.example. NS old.example.`"),
            (
                "old.example",
                "delete `z.example. NS old.example.`, and add `z.example. NS ns.example.org.`",
            ),
        ] {
            // Only the parent's second server has these records.
            let referrals = ["ns.example.org", delegated].map(|it| (String::new(), words(it)));
            let finding = evaluate_referrals(&zone, referrals).unwrap();
            assert_eq!(finding.remedy.trim_start_matches("at your DNS provider, "), edits);
            assert_eq!(finding.result == PASSED, edits.is_empty(), "{finding:?}");
        }
    }
}
