//! Checks that a CA reaches this cluster's name servers for a zone.
//!
//! | step | query | passes if |
//! |---|---|---|
//! | `name_server` | a new random challenge, at each address of each name server, over UDP and TCP | it is served, and the name has a public address |
//! | `delegation` | the NS records, at up to three servers of the parent zone | all name exactly those servers |
//! | `resolver` | a new random challenge, at a recursive resolver | it is served |
//! | `caa` | the closest CAA records above the zone; listed only if there are any | they allow a CA to use DNS-01 |
//! | `dnssec` | the DS records of the zone; listed only if there are any | never |
//! | `controllers` | none; listed only if a controller's name has come to be in the zone | never |
//!
//! A step that this controller cannot perform is `unknown`, and the zone is healthy only if every step has passed.

use super::challenge::ChallengeReader;
use super::delegation::{check_caa, check_delegation, check_unsigned};
use super::dns_client::Resolver;
use super::finding::{FAILED, Finding, UNKNOWN};
use cvlan_core::dns::zone::check_no_controller;
use cvlan_core::rules::timestamp;
use cvlan_core::state::zone::Zone;
use cvlan_proto::v1::ZoneCheck;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use futures_util::future::join_all;

pub(super) async fn run(app: &App, zone: &Zone, resolver: &Resolver) -> Result<ZoneCheck, Problem> {
    let reader = ChallengeReader::publish(app, zone, resolver).await?;
    let (servers, delegation, caa, dnssec, resolved) = tokio::join!(
        join_all(zone.name_servers.iter().map(|name| reader.check_name_server(name))),
        check_delegation(zone, resolver),
        check_caa(zone, resolver),
        check_unsigned(zone, resolver),
        reader.check_resolver(),
    );
    let mut steps = servers.concat();
    steps.push(delegation);
    steps.push(resolved.into_step("resolver", resolver.label.clone()));
    steps.extend(caa);
    steps.extend(dnssec);
    if let Err(conflict) = check_no_controller(&app.log.head().state, &zone.name) {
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
    Ok(ZoneCheck { state: state.to_owned(), steps, checked_at: Some(timestamp(now_ms())) })
}
