//! Checks that a CA reaches this cluster's name servers for a zone.
//!
//! | step | query | passes if |
//! |---|---|---|
//! | `name_server` | the SOA, at each address of each name server, over UDP and TCP | it is this cluster's |
//! | `delegation` | the NS records, at up to three servers of the parent zone | all name exactly those servers |
//! | `resolver` | the SOA, at a recursive resolver | it is this cluster's |
//! | `caa` | the closest CAA records above the zone; listed only if there are any | they allow a CA to use DNS-01 |
//! | `dnssec` | the DS records of the zone; listed only if there are any | never |
//! | `controllers` | none; listed only if a controller's name has come to be in the zone | never |
//!
//! A step that this controller cannot perform is `unknown`, and the zone is healthy only if every step has passed.

use super::caa::{Issuance, Property, evaluate_issuance};
use super::dns_client::{Question, Resolver, Response, Transport, describe, query};
use cvlan_core::State;
use cvlan_core::dns::zone::check_no_controller;
use cvlan_core::rules::timestamp;
use cvlan_core::state::zone::Zone;
use cvlan_proto::v1::{ZoneCheck, ZoneCheckStep};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::security::public_address::is_public;
use cvlan_runtime::service::zones::reply::serial;
use domain::base::iana::{Rcode, Rtype};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum number of addresses that are queried for one name server.
const ADDRESSES_MAX: usize = 8;
/// Maximum number of the parent zone's servers that are queried.
const PARENT_SERVERS_MAX: usize = 3;
/// Maximum time for finding and querying the parent zone, which takes several queries in turn.
const DELEGATION_TIMEOUT: Duration = Duration::from_secs(12);
const OTHER_RESOLVER: &str = "a superadmin can repeat the check with a public resolver: `cvlanctl tenant zone check --resolver ADDRESS`";

const PASSED: &str = "passed";
const FAILED: &str = "failed";
const UNKNOWN: &str = "unknown";

/// The result of a step.
#[derive(Debug)]
struct Finding {
    result: &'static str,
    detail: String,
    remedy: String,
}

impl Finding {
    fn passed(detail: impl Into<String>) -> Self {
        Self { result: PASSED, detail: detail.into(), remedy: String::new() }
    }

    fn failed(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { result: FAILED, detail: detail.into(), remedy: remedy.into() }
    }

    fn unknown(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { result: UNKNOWN, ..Self::failed(detail, remedy) }
    }

    fn into_step(self, kind: &str, server: String) -> ZoneCheckStep {
        let Self { result, detail, remedy } = self;
        ZoneCheckStep { kind: kind.to_owned(), server, result: result.to_owned(), detail, remedy }
    }
}

pub(super) async fn check(state: &State, zone: &Zone, resolver: &Resolver) -> ZoneCheck {
    let (servers, delegation, caa, dnssec, resolved) = tokio::join!(
        join_all(zone.name_servers.iter().map(|name| check_name_server(zone, resolver, name))),
        check_delegation(zone, resolver),
        check_caa(zone, resolver),
        check_unsigned(zone, resolver),
        resolver.query(&zone.name, Rtype::SOA),
    );
    let mut steps = servers.concat();
    steps.push(delegation);
    steps.push(evaluate_resolver(zone, resolved).into_step("resolver", resolver.label.clone()));
    steps.extend(caa);
    steps.extend(dnssec);
    if let Err(conflict) = check_no_controller(state, &zone.name) {
        let finding = Finding::failed(
            conflict.detail,
            "rename that controller or move the zone; until then every ACME challenge is refused",
        );
        steps.push(finding.into_step("controllers", "this cluster".to_owned()));
    }

    let has = |result: &str| steps.iter().any(|step| step.result == result);
    let state = match (has(FAILED), has(UNKNOWN)) {
        (true, _) => "failing",
        (false, true) => UNKNOWN,
        (false, false) => "healthy",
    };
    ZoneCheck { state: state.to_owned(), steps, checked_at: Some(timestamp(now_ms())) }
}

fn has_own_soa(zone: &Zone, response: &Response) -> bool {
    let soa = response.soa.as_ref();
    soa.is_some_and(|(mname, found)| {
        zone.name_servers.first() == Some(mname) && *found == serial(zone)
    })
}

/// Queries the resolver, and requires a conclusive response.
async fn resolve(resolver: &Resolver, name: &str, qtype: Rtype) -> Result<Response, Finding> {
    let cause = match resolver.query(name, qtype).await {
        Ok(response) if response.is_conclusive() => return Ok(response),
        Ok(response) => format!("answers {} for {name}", response.rcode),
        Err(error) => describe(&error),
    };
    Err(Finding::unknown(format!("{} {cause}", resolver.label), OTHER_RESOLVER))
}

async fn resolve_addresses(resolver: &Resolver, name: &str) -> Result<Vec<IpAddr>, Finding> {
    let (ipv4, ipv6) =
        tokio::try_join!(resolve(resolver, name, Rtype::A), resolve(resolver, name, Rtype::AAAA))?;
    let remedy = format!(
        "give {name} an A record with the controller's public address at your DNS provider"
    );
    if ipv4.has_cname {
        return Err(Finding::failed(
            "the name is a CNAME, which a name server must not be (RFC 2181)",
            remedy,
        ));
    }
    let addresses = BTreeSet::from_iter(ipv4.addresses.into_iter().chain(ipv6.addresses));
    if addresses.is_empty() {
        return Err(Finding::failed("the name has no address", remedy));
    }
    if addresses.iter().any(IpAddr::is_loopback) {
        let detail =
            format!("{} returns a loopback address, probably from a hosts file", resolver.label);
        return Err(Finding::unknown(detail, OTHER_RESOLVER));
    }
    Ok(addresses.into_iter().take(ADDRESSES_MAX).collect())
}

async fn check_name_server(zone: &Zone, resolver: &Resolver, name: &str) -> Vec<ZoneCheckStep> {
    let addresses = match resolve_addresses(resolver, name).await {
        Ok(addresses) => addresses,
        Err(finding) => return vec![finding.into_step("name_server", name.to_owned())],
    };
    let question = Question { name: &zone.name, qtype: Rtype::SOA, is_recursive: false };
    let steps = addresses.into_iter().map(|address| async move {
        let (udp, tcp) = tokio::join!(
            query(address, question, Transport::Udp),
            query(address, question, Transport::Tcp)
        );
        let problem = server_problem(zone, address, Transport::Udp, udp)
            .or_else(|| server_problem(zone, address, Transport::Tcp, tcp));
        let finding = problem.unwrap_or_else(|| match is_public(address) {
            true => Finding::passed("answers over UDP and TCP"),
            false => Finding::passed(
                "answers over UDP and TCP, but a public CA cannot reach this private address",
            ),
        });
        finding.into_step("name_server", format!("{name} ({address})"))
    });
    join_all(steps).await
}

fn server_problem(
    zone: &Zone,
    address: IpAddr,
    transport: Transport,
    response: io::Result<Response>,
) -> Option<Finding> {
    let no_route = [io::ErrorKind::NetworkUnreachable, io::ErrorKind::AddrNotAvailable];
    Some(match response {
        Ok(response) if response.is_authoritative && has_own_soa(zone, &response) => return None,
        Ok(response) if response.rcode == Rcode::SERVFAIL => Finding::failed(
            "answers SERVFAIL, as a controller does without a quorum",
            "see `cvlanctl status` at that controller",
        ),
        Ok(response) => Finding::failed(
            format!(
                "answers {} without this cluster's SOA, so it is another DNS server",
                response.rcode
            ),
            format!(
                "point the name at a controller with CVLAN_DNS_LISTEN, or stop the other server at {address}"
            ),
        ),
        Err(error) if no_route.contains(&error.kind()) => Finding::unknown(
            "this controller has no route to the address",
            format!("check it from another host: dig @{address} {} SOA", zone.name),
        ),
        // UDP has passed.
        Err(error) if transport == Transport::Tcp => Finding::failed(
            format!("{} over TCP", describe(&error)),
            "open TCP port 53 in that controller's firewalls",
        ),
        Err(error) => Finding::failed(
            format!("{} over {transport}", describe(&error)),
            format!(
                "set CVLAN_DNS_LISTEN on that controller, and open port 53 in its firewalls; if its NAT lacks hairpinning, \
                 check from another host: dig @{address} {} SOA",
                zone.name
            ),
        ),
    })
}

async fn check_delegation(zone: &Zone, resolver: &Resolver) -> ZoneCheckStep {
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
async fn check_caa(zone: &Zone, resolver: &Resolver) -> Option<ZoneCheckStep> {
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
async fn check_unsigned(zone: &Zone, resolver: &Resolver) -> Option<ZoneCheckStep> {
    let finding = match resolve(resolver, &zone.name, Rtype::DS).await {
        Ok(response) if response.has_ds => Finding::failed(
            "has a DS record for the zone, which is unsigned",
            format!("at your DNS provider, delete the DS records of {}", zone.name),
        ),
        // The step `resolver` reports a resolver that fails.
        Ok(_) | Err(_) => return None,
    };
    Some(finding.into_step("dnssec", "the parent zone".to_owned()))
}

fn evaluate_resolver(zone: &Zone, response: io::Result<Response>) -> Finding {
    let remedy = "correct the other steps first; a resolver may then keep the earlier delegation until its TTL ends";
    match response {
        Ok(response) if has_own_soa(zone, &response) => Finding::passed("reaches this cluster"),
        Ok(response) if response.rcode == Rcode::SERVFAIL => {
            Finding::failed("answers SERVFAIL", remedy)
        }
        Ok(response) if response.is_conclusive() => Finding::failed(
            format!("answers {} without this cluster's SOA", response.rcode),
            remedy,
        ),
        Ok(response) => Finding::unknown(format!("answers {}", response.rcode), OTHER_RESOLVER),
        Err(error) => Finding::unknown(describe(&error), OTHER_RESOLVER),
    }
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
