//! The registry of nouns, one per line.

use crate::Global;
use crate::api::client::Client;
use crate::api::resource::Resource;
use crate::api::target::Kind;
use crate::failure::Failure;
use cvlan_proto::v1;

/// Resource types that have names, events and a history.
pub const NOUNS: [Kind; 16] = [
    v1::Tenant::KIND,
    v1::Cvlan::KIND,
    v1::Node::KIND,
    v1::Token::KIND,
    v1::User::KIND,
    v1::ApiKey::KIND,
    v1::Provider::KIND,
    v1::Member::KIND,
    v1::Group::KIND,
    v1::VRouter::KIND,
    v1::Route::KIND,
    v1::Site::KIND,
    v1::DnsName::KIND,
    v1::DnsDomain::KIND,
    v1::Webhook::KIND,
    v1::StandaloneRelay::KIND,
];

/// The tenant that owns resources of this type; `None` for those of the cluster.
pub async fn owner(
    client: &mut Client,
    global: &Global,
    kind: Kind,
    is_global: bool,
) -> Result<Option<String>, Failure> {
    match kind.name {
        "tenant" | "member" | "vrouter" | "relay" => Ok(None),
        "user" | "provider" if is_global || client.tenant(global).is_empty() => Ok(None),
        "api-key" if is_global => Ok(None),
        _ => client.select_tenant(global).await.map(Some),
    }
}
