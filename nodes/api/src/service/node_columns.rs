//! Lists all nodes of a tenant in columnar form, built from the state. It is a tenth of the size of
//! the equivalent node list.

use crate::service::App;
use cvlan_core::State;
use cvlan_core::address::ipv6_text;
use cvlan_core::device_config::{ConfigState, Configs};
use cvlan_core::id::TenantId;
use cvlan_core::node::{Node, Reached, Status};
use cvlan_core::node_state::NodeFacts;
use cvlan_core::state::TenantState;
use cvlan_proto::v1;
use std::collections::HashMap;

/// Maximum number of nodes in a response, which bounds the client's memory use.
pub const COLUMNS_MAX: usize = 100_000;

/// The oldest nodes of this tenant, up to [`COLUMNS_MAX`].
pub fn node_columns(app: &App, state: &State, tenant: TenantId) -> v1::NodeColumns {
    let Some(home) = state.tenants.get(&tenant) else { return v1::NodeColumns::default() };
    let mut columns = Columns::default();
    let mut configs = Configs::new(state, home);
    for node in home.nodes.values().take(COLUMNS_MAX) {
        columns.add(app, state, home, node, configs.state_of(node));
    }
    columns.end()
}

#[derive(Default)]
struct Columns {
    answer: v1::NodeColumns,
    has_ipv6: bool,
    ipv4: Last,
    revision: Last,
    cvlan_ids: Shared,
    tags: Shared,
    endpoints: Shared,
    owner_ids: Shared,
    hostnames: Shared,
    os: Shared,
    agent_versions: Shared,
    token_ids: Shared,
    descriptions: Shared,
    exit_ids: Shared,
    upgrades_to: Shared,
    statuses: Shared,
    configs: Shared,
    states: Shared,
    attentions: Shared,
}

impl Columns {
    fn add(
        &mut self,
        app: &App,
        state: &State,
        home: &TenantState,
        node: &Node,
        config: Option<ConfigState>,
    ) {
        let answer = &mut self.answer;
        answer.ids.push(node.id.text());
        answer.names.push(node.name.to_string());
        answer.ipv4_steps.push(self.ipv4.step(u32::from(node.ipv4).into()));
        answer.ipv6.push(node.ipv6.map(ipv6_text).unwrap_or_default());
        self.has_ipv6 |= node.ipv6.is_some();
        answer.revision_steps.push(self.revision.step(node.revision.0));
        answer.created_s.push(seconds(node.created_ms));
        let (is_known, online, seen_ms) = match node.is_device() {
            true => {
                let presence = state.device_presence(home, node);
                (presence.is_known, presence.online, presence.heard_ms)
            }
            false => {
                let last = home.presence.get(&node.id);
                (true, last.is_some_and(|last| last.online), last.map(|last| last.since_ms))
            }
        };
        answer.last_seen_s.push(seen_ms.filter(|_| !online).map_or(0, seconds));
        answer.online.push(yes(online));
        answer.presence_known.push(yes(is_known));
        answer.through_gateway.push(yes(node.reached == Reached::ThroughGateway));
        answer.gateway.push(yes(node.reached == Reached::AsGateway));
        let faults = home.faults_shown(node.id);
        let health = online.then(|| app.streams.health(node.id)).flatten();
        let facts = NodeFacts {
            is_disabled: node.status == Status::Disabled,
            is_online: online,
            is_presence_known: is_known,
            is_config_outdated: matches!(config, Some(ConfigState::Outdated(_))),
            is_depended_on: is_known && !online && home.is_depended_on(node.id),
            faults: &faults,
            health: health.as_ref(),
        };
        let (state_code, attention) = facts.codes();
        self.states.add(state_code);
        self.attentions.add(attention);
        if !faults.is_empty() {
            answer.faults.push(v1::NodeFaults {
                node_id: node.id.text(),
                faults,
                peer_changed: None,
            });
        }
        if let Some(health) = health {
            let (node_id, health) = (node.id.text(), Some(health));
            answer.health.push(v1::NodeHealth { node_id, health });
        }

        let [hostname, os, agent_version] = node.about();
        let token_id = node.enrolment.as_ref().map(|e| e.token.text()).unwrap_or_default();
        self.cvlan_ids.add(&node.cvlan.text());
        self.tags.add(&node.tags.join(" "));
        self.endpoints.add(&node.endpoints.join(" "));
        self.owner_ids.add(&node.owner.map(|id| id.text()).unwrap_or_default());
        self.hostnames.add(hostname);
        self.os.add(os);
        self.agent_versions.add(agent_version);
        self.token_ids.add(&token_id);
        self.descriptions.add(node.details.description());
        self.exit_ids.add(&node.details.exit().map(|id| id.text()).unwrap_or_default());
        let upgrade = node.details.upgrade().map(|wanted| &*wanted.version);
        self.upgrades_to.add(upgrade.unwrap_or_default());
        self.statuses.add(Status::as_str(node.status));
        self.add_config(config);
    }

    fn add_config(&mut self, state: Option<ConfigState>) {
        match state {
            Some(state @ ConfigState::Outdated(_)) => {
                self.configs.add(&format!("{} {}", state.code(), state.change_codes().join(" ")));
            }
            state => self.configs.add(state.map_or("", |state| state.code())),
        }
    }

    fn end(self) -> v1::NodeColumns {
        let mut answer = self.answer;
        if !self.has_ipv6 {
            answer.ipv6 = Vec::new();
        }
        v1::NodeColumns {
            cvlan_ids: self.cvlan_ids.end(),
            tags: self.tags.end(),
            endpoints: self.endpoints.end(),
            owner_ids: self.owner_ids.end(),
            hostnames: self.hostnames.end(),
            os: self.os.end(),
            agent_versions: self.agent_versions.end(),
            token_ids: self.token_ids.end(),
            descriptions: self.descriptions.end(),
            exit_ids: self.exit_ids.end(),
            upgrades_to: self.upgrades_to.end(),
            statuses: self.statuses.end(),
            configs: self.configs.end(),
            states: self.states.end(),
            attentions: self.attentions.end(),
            ..answer
        }
    }
}

fn seconds(ms: u64) -> u32 {
    u32::try_from(ms / 1000).unwrap_or(u32::MAX)
}

const fn yes(is_so: bool) -> char {
    if is_so { '1' } else { '0' }
}

/// Delta-encodes a column. Differences between adjacent values are small and often equal.
#[derive(Default)]
struct Last(u64);

impl Last {
    fn step(&mut self, value: u64) -> i64 {
        let step = value.wrapping_sub(self.0).cast_signed();
        self.0 = value;
        step
    }
}

/// A dictionary-encoded string column: each distinct string is sent once.
#[derive(Default)]
struct Shared {
    column: v1::SharedTexts,
    known: HashMap<String, u32>,
}

impl Shared {
    fn add(&mut self, text: &str) {
        let Self { column: v1::SharedTexts { texts, places }, known } = self;
        // Most nodes have the same value as the previous one.
        let last = places.last().copied();
        let is_last = last.and_then(|at| texts.get(at as usize)).is_some_and(|last| last == text);
        let place = match last.filter(|_| is_last).or_else(|| known.get(text).copied()) {
            Some(place) => place,
            None => {
                let next = texts.len() as u32;
                texts.push(text.to_owned());
                known.insert(text.to_owned(), next);
                next
            }
        };
        places.push(place);
    }

    fn end(self) -> Option<v1::SharedTexts> {
        let mut column = self.column;
        if column.texts.len() == 1 || column.texts.len() == column.places.len() {
            column.places = Vec::new();
        }
        Some(column)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_texts_are_sent_once() {
        for (column, texts, places) in [
            (&["a", "a", "a"][..], &["a"][..], &[][..]),
            (&["a", "b", "c"], &["a", "b", "c"], &[]),
            (&["a", "b", "a"], &["a", "b"], &[0, 1, 0]),
            (&[], &[], &[]),
        ] {
            let mut shared = Shared::default();
            column.iter().for_each(|text| shared.add(text));
            let sent = shared.end().unwrap();
            assert_eq!(
                (&*sent.texts, &*sent.places),
                (&*texts.iter().map(|t| t.to_string()).collect::<Vec<_>>(), places),
                "{column:?}"
            );
        }
    }
}
