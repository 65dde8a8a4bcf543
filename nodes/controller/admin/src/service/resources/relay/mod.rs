//! Stand-alone relays.

pub mod reachability;
mod setup;

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Collection, Rendered, Source};
use cvlan_core::id::{RelayId, TenantId};
use cvlan_core::net::udp_relay::RelayKey;
use cvlan_core::relay::{RelayCommand, relay_unknown, with_default_port};
use cvlan_core::rules::LEVEL_12;
use cvlan_core::{Command, State};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::bytes;
use cvlan_runtime::security::cluster_keys::purpose;
use cvlan_runtime::service::App;

/// The list for the cluster's status, which omits an empty one.
pub fn list_if_any(app: &App, state: &State) -> Option<v1::StandaloneRelayList> {
    let items = reachability::describe_all(app, state);
    (!items.is_empty()).then_some(v1::StandaloneRelayList { items })
}

/// `q` matches part of a name, or an id prefix.
pub async fn list(Call { cx, .. }: Call<op::RelayList>) -> Reply<v1::StandaloneRelayList> {
    let search = cx.search();
    let mut items = reachability::describe_all(&cx.app, &cx.head.state);
    items.retain(|relay| relay.name.contains(search) || relay.id.to_string().starts_with(search));
    Ok(cx.unpaged(items)?.map(|items| v1::StandaloneRelayList { items }))
}

/// The relay's key is returned only here.
pub async fn add(Call { cx, body, .. }: Call<op::RelayCreate>) -> Reply<v1::RelayAddResponse> {
    let app = &cx.app;
    app.require_level(LEVEL_12)?;
    let key = RelayKey(bytes());
    let cluster_key = &app.security.cluster_keys.require()?.cluster;
    let sealed =
        cluster_key.seal(purpose::RELAY_KEY, bytes(), &key.0).map_err(Problem::internal)?;
    let key = key.to_string();
    let endpoints = Vec::from_iter(body.endpoints.iter().map(|it| with_default_port(it)));
    let setup = Some(setup::commands(&key, &endpoints));

    let command = RelayCommand::Add { name: body.name, endpoints, key: sealed };
    let response = app.write(cx.caller()?, Command::Relay(command)).await?;
    let written = cx.written::<v1::StandaloneRelay>(&response, response.first_seq.0)?;
    Ok(written.map(|it| v1::RelayAddResponse { relay: Some(it), key, setup, shown_once: false }))
}

impl Collection for v1::StandaloneRelay {
    type Id = RelayId;
    type Delete = op::RelayDelete;

    fn find(cx: &CallContext, name: &str) -> Result<RelayId, Problem> {
        Ok(cx.head.state.relay_find(name).ok_or_else(relay_unknown)?.id)
    }

    fn render(source: Source<'_>, id: RelayId) -> Result<Rendered<Self>, Problem> {
        let mut all = reachability::describe_all(source.app, source.state).into_iter();
        let body = all.find(|relay| relay.id == id).ok_or_else(relay_unknown)?;
        Ok(Rendered { body, revision: id })
    }

    fn delete_command(_: TenantId, id: RelayId) -> Command {
        Command::Relay(RelayCommand::Remove { id })
    }
}
