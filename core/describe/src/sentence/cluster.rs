//! Sentences about the cluster: its log, keys, members, vrouters and relays.

use super::parts::{Rendered, count, named, parts, resource, sentence, time};
use cvlan_proto::v1::{SentencePart, member_event, relay_event, system_event, v_router_event};
use uuid::Uuid;

fn member_part(id: u64) -> SentencePart {
    resource("member", &id.to_string())
}

/// A node, a vrouter or a cluster member. The event writes a member's number as a UUID.
fn certificate_holder(id: &str) -> SentencePart {
    let number = Uuid::parse_str(id).ok().and_then(|id| u64::try_from(id.as_u128()).ok());
    number.map_or_else(|| resource("node", id), member_part)
}

pub(super) fn system(kind: &system_event::Kind) -> Rendered {
    use system_event::Kind;
    match kind {
        Kind::Bootstrapped(e) => sentence!(Add, format!("cluster bootstrapped, epoch {}", e.epoch)),
        Kind::CheckpointOpened(_) => sentence!(Quiet, "checkpoint opened"),
        Kind::Checkpointed(e) => {
            sentence!(Quiet, format!("checkpoint at event {} completed", e.seq))
        }
        Kind::AdvertisementChanged(e) => {
            let subject = match e.member_id {
                Some(id) => parts!["cluster member ", member_part(id)],
                None => parts!["the cluster"],
            };
            let urls =
                if e.node_urls.is_empty() { "no URL".into() } else { e.node_urls.join(", ") };
            sentence!(Change, subject, format!(" advertises {urls} to machines"))
        }
        Kind::EpochBegun(e) => {
            let removed = format!("; {} removed", count(e.removed.len(), "other member"));
            sentence!(Remove, "new cluster forced from member ", member_part(e.member_id), removed)
        }
        Kind::HistoryTrimmed(e) => {
            sentence!(Remove, format!("history before event {} trimmed", e.first_seq))
        }
        Kind::FeatureLevelRaised(e) => {
            sentence!(Change, format!("feature level raised to {}", e.level))
        }
        Kind::TimeSetBack(e) => sentence!(Change, "the log's time was set back to ", time(e.to)),
        Kind::CaReplaced(_) => sentence!(Change, "certificate authority rotated"),
        Kind::CaLearned(e) => {
            sentence!(Quiet, certificate_holder(&e.id), " trusts the new certificate authority")
        }
        Kind::CaRetired(e) if e.lost == 0 => {
            sentence!(Remove, "former certificate authority retired")
        }
        Kind::CaRetired(e) => sentence!(
            Remove,
            format!("former certificate authority retired, although {} still needed it", e.lost)
        ),
        Kind::Readmitted(e) if e.id.is_empty() => {
            sentence!(Add, "all machines, vrouters and controllers readmitted")
        }
        Kind::Readmitted(e) => sentence!(Add, certificate_holder(&e.id), " readmitted"),
        Kind::NoiseKeyImported(_) => sentence!(Add, "earlier Noise key kept for running apps"),
        Kind::LedgerCompleted(e) => sentence!(
            Quiet,
            "ledger of tenant ",
            resource("tenant", &e.tenant_id),
            " completed from the history"
        ),
        Kind::ClusterKeyReplaced(_) => {
            sentence!(Change, "cluster key rotated; all users have to log in again")
        }
    }
}

pub(super) fn member(kind: &member_event::Kind) -> Rendered {
    use member_event::Kind;
    match kind {
        Kind::Admitted(e) => {
            let id = e.member_id.to_string();
            let until = format!(" ({id}) may join until {}", time(e.expires_at));
            sentence!(Add, "cluster member ", named("member", &id, &e.name), until)
        }
        Kind::Joined(e) => {
            let joined = format!(" joined at {} with version {}", e.address, e.version);
            sentence!(Add, "cluster member ", member_part(e.member_id), joined)
        }
        Kind::Updated(e) => {
            let role =
                if e.permanent_learner { " is a permanent learner" } else { " may become a voter" };
            sentence!(Change, "cluster member ", member_part(e.member_id), role)
        }
        Kind::Removed(e) => {
            sentence!(Remove, "cluster member ", member_part(e.member_id), " removed")
        }
    }
}

pub(super) fn relay(kind: &relay_event::Kind) -> Rendered {
    let subject = |id: u64, name: &str| parts!["relay ", named("relay", &id.to_string(), name)];
    match kind {
        relay_event::Kind::Added(e) => {
            sentence!(Add, subject(e.relay_id, &e.name), " added at ", e.endpoints.join(", "))
        }
        relay_event::Kind::Removed(e) => {
            sentence!(Remove, subject(e.relay_id, &e.name), " removed")
        }
    }
}

pub(super) fn vrouter(kind: &v_router_event::Kind) -> Rendered {
    use v_router_event::Kind;
    let subject = |id: &str| parts!["vrouter ", resource("vrouter", id)];
    match kind {
        Kind::Admitted(e) => {
            let vrouter = named("vrouter", &e.vrouter_id, &e.name);
            sentence!(Add, "vrouter ", vrouter, " may join until ", time(e.expires_at))
        }
        Kind::Joined(e) => {
            let joined = format!(" joined at {} with version {}", e.endpoint, e.version);
            sentence!(Add, subject(&e.vrouter_id), joined)
        }
        Kind::Updated(e) => {
            let updated = format!(" is at {} with version {}", e.endpoint, e.version);
            sentence!(Change, subject(&e.vrouter_id), updated)
        }
        Kind::Drained(e) if e.draining => {
            sentence!(Change, subject(&e.vrouter_id), " is draining: its gateways fail over")
        }
        Kind::Drained(e) => sentence!(Change, subject(&e.vrouter_id), " may host gateways again"),
        Kind::Removed(e) => sentence!(Remove, subject(&e.vrouter_id), " removed"),
    }
}
