//! Table columns for cluster members, the controllers of the cluster.

use crate::api::resource::resource;
use crate::output::noun::{Noun, columns};
use cvlan_proto::v1::Member;
use std::net::IpAddr;

pub const NOUN: Noun<Member> = Noun {
    plural: "cluster/members",
    key: |member| member.name.clone(),
    columns: columns! { |member|
        "name": member.name,
        "id": member.id,
        "role": role(member),
        "address": member.address,
        "heard": member.heard_ms.map(|ms| format!("{ms} ms")),
        "behind": member.behind,
        "skew": member.skew_ms.map(|ms| format!("{ms} ms")),
        "version": member.version,
        "waits" wide: member.waits,
        "api" wide: member.api_urls,
        "machines" wide: member.node_urls,
        "joined" wide: member.joined_at,
        "expires" wide: member.expires_at,
        "revision" wide: member.revision,
    },
};

resource!(Member, "member", MemberList, MemberGet, is_host);

/// Returns true if this is the host name of the controller. Needed because the first controller is
/// always named `founder`.
fn is_host(member: &Member, wanted: &str) -> bool {
    let host = member.address.rsplit_once(':').map_or("", |(host, _)| host);
    let label = host.split('.').next().unwrap_or_default();
    host.parse::<IpAddr>().is_err() && !wanted.is_empty() && [host, label].contains(&wanted)
}

/// Returns the Raft role, or the join state if the cluster member has no role yet.
fn role(member: &Member) -> &str {
    match member.role.as_str() {
        "" => &member.state,
        // A voter waits only if its log is an outdated copy.
        "follower" if !member.waits.is_empty() => "needs rebuild",
        "follower" => "voter",
        "learner" if member.permanent_learner() => "permanent learner",
        role => role,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn role_is_shown_by_its_display_name() {
        for (item, wanted) in [
            (json!({"role": "leader", "state": "joined"}), "leader"),
            (json!({"role": "follower", "state": "joined"}), "voter"),
            (
                json!({"role": "follower", "state": "joined", "waits": "an older copy"}),
                "needs rebuild",
            ),
            (json!({"role": "learner", "state": "joined"}), "learner"),
            (json!({"role": "learner", "permanentLearner": true}), "permanent learner"),
            (json!({"role": "", "state": "admitted"}), "admitted"),
        ] {
            assert_eq!(role(&serde_json::from_value(item).unwrap()), wanted);
        }
    }
}
