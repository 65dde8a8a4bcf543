//! Records which settings a command wrote last. It does not judge them: whether undoing an edit gives access depends on the
//! rules at that time, so `settings/restrictions.rs` decides that.

use super::Observer;
use super::level_9::edit_of;
use crate::event::timestamp_ms;
use crate::id::{CommandId, GroupId, NodeId, RouteId, Seq};
use crate::nouns::node::subject_of;
use crate::policy::rule::Rule;
use crate::policy::selector::Term;
use crate::policy::ssh_rule::{SshRule, check_text};
use crate::state::ledger::{Entry, EntryKey, EntryKind, Setting, Source};
use crate::state::{Group, Route};
use cvlan_proto::v1::event::Body;
use cvlan_proto::v1::{self, change_event, cvlan_event, gateway_event, group_event};
use cvlan_proto::v1::{node_event, policy_event, route_event};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of appended values in an entry. Beyond it, the field counts as replaced.
const APPENDED_MAX: usize = 64;
/// The value that the creation of a resource appends to its entry.
const CREATED: &str = "created";

/// The lists of a part of the policy, by field.
type Lists = Vec<(&'static str, Vec<String>)>;

impl Observer<'_> {
    pub(super) fn observe_edits(&mut self, body: &Body) {
        match body {
            Body::Node(e) => e.kind.iter().for_each(|kind| self.edit_node(kind)),
            Body::Group(e) => e.kind.iter().for_each(|kind| self.edit_group(kind)),
            Body::Route(e) => e.kind.iter().for_each(|kind| self.edit_route(kind)),
            Body::Name(e) => e.kind.iter().for_each(|kind| self.edit_name(kind)),
            Body::Policy(e) => e.kind.iter().for_each(|kind| self.edit_policy(kind)),
            Body::Cvlan(e) => e.kind.iter().for_each(|kind| self.edit_cvlan(kind)),
            Body::Gateway(e) => e.kind.iter().for_each(|kind| self.edit_gateway(kind)),
            Body::Change(e) => e.kind.iter().for_each(|kind| self.follow_timer(kind)),
            // A file writes only a user's role, whose lowering is a revocation.
            Body::User(_) => {}
            // No file gives access with these.
            Body::System(_)
            | Body::Tenant(_)
            | Body::Token(_)
            | Body::ApiKey(_)
            | Body::Site(_)
            | Body::Provider(_)
            | Body::Totp(_)
            | Body::Webhook(_)
            | Body::Member(_)
            | Body::Relay(_)
            | Body::Vrouter(_)
            | Body::Presence(_)
            | Body::Rollout(_) => {}
        }
    }

    /// `appended` is empty unless the event only appends these values.
    fn edit(&mut self, key: EntryKey, mut appended: Vec<String>) {
        match self.source() {
            Source::File => self.overwrite(&key),
            // The next attempt of the same change needs no option.
            Source::Rollback => {}
            Source::Command | Source::Revert | Source::Directory | Source::Login => {
                let earlier = self.ledger.edit(&key).map(|it| &it.values);
                let is_replaced = appended.is_empty() || earlier.is_some_and(Vec::is_empty);
                appended.extend(earlier.into_iter().flatten().cloned());
                if is_replaced || appended.len() > APPENDED_MAX {
                    appended.clear();
                }
                let former = self.inherited_versions(&key);
                self.insert(Entry { values: appended, former, ..self.entry(key) });
            }
        }
    }

    /// The entry stays, as acknowledged, because a timer may roll this file back.
    fn overwrite(&mut self, key: &EntryKey) {
        let command = CommandId::of(&self.event.command_id);
        match self.ledger.get(key).cloned() {
            Some(edit) if !edit.is_acknowledged => {
                self.insert(Entry {
                    is_acknowledged: true,
                    command,
                    timer: 0,
                    ..Entry::clone(&edit)
                });
            }
            Some(edit) if edit.command != command => {
                self.lift(key);
            }
            Some(_) | None => {}
        }
    }

    /// The edits that a file has overwritten count again once it is rolled back.
    fn follow_timer(&mut self, kind: &change_event::Kind) {
        let command = CommandId::of(&self.event.command_id);
        let overwritten = self.tenant.ledger.overwritten_edits();
        match kind {
            change_event::Kind::Pending(e) => {
                for edit in overwritten.filter(|it| it.command == command) {
                    self.insert(Entry { timer: e.change_id, ..Entry::clone(edit) });
                }
            }
            change_event::Kind::RolledBack(e) => {
                for edit in overwritten.filter(|it| it.timer == e.change_id) {
                    self.insert(Entry { is_acknowledged: false, ..Entry::clone(edit) });
                }
            }
            _ => {}
        }
    }

    pub(super) fn replace(&mut self, key: EntryKey) {
        self.edit(key, Vec::new());
    }

    fn replace_fields(&mut self, setting: &Setting, fields: &[(&str, bool)]) {
        for (field, _) in fields.iter().filter(|(_, is_written)| *is_written) {
            self.replace(setting.field(field));
        }
    }

    fn create(&mut self, setting: &Setting) {
        self.edit(setting.whole(), vec![CREATED.to_owned()]);
    }

    /// A file writes a rule or a route as a whole.
    fn overwrite_if_file(&mut self, setting: &Setting) {
        if self.source() == Source::File {
            self.tenant.ledger.edits_of(setting).for_each(|it| self.overwrite(&it.key));
        }
    }

    /// A file was applied that agrees with an edit, so the setting is the file's again. Returns false for other entries.
    pub(super) fn acknowledge_edit(&mut self, key: &EntryKey, seq: Seq) -> bool {
        let known: Vec<EntryKey> = match edit_of(key) {
            Some(edit) if edit.detail.is_empty() => {
                self.ledger.of_subject(edit.subject).map(|it| it.key.clone()).collect()
            }
            Some(edit) => vec![edit],
            None if key.kind == EntryKind::Edited => vec![key.clone()],
            None => return false,
        };
        // A saved plan does not know a later edit.
        for key in known {
            if self.ledger.get(&key).is_some_and(|it| it.seq <= seq) {
                self.lift(&key);
            }
        }
        true
    }

    fn edit_node(&mut self, kind: &node_event::Kind) {
        use node_event::Kind;
        // A device that is created again by hand has lost the tags and groups of its key.
        if let Kind::Created(e) = kind
            && e.enrolment.is_none()
            && self.ledger.of_wg_key(&e.wg_public_key).is_some_and(|it| it.key.subject != e.node_id)
        {
            return self.replace(Setting::new("node", &e.node_id).whole());
        }
        let node = self.tenant.nodes.get(&NodeId::of(subject_of(kind)));
        // No file matches an ephemeral node.
        let Some(node) = node.filter(|it| !it.is_ephemeral()) else { return };
        let setting = || Setting::new("node", node.id);
        match kind {
            Kind::TagsChanged(e) => {
                let old = BTreeSet::from_iter(node.tags.iter());
                for tag in old.symmetric_difference(&e.tags.iter().collect()) {
                    self.replace(setting().member(tag));
                }
            }
            Kind::Updated(e) => self.replace_fields(
                &setting(),
                &[("exit", e.exit_id.is_some()), ("throughGateway", e.through_gateway.is_some())],
            ),
            Kind::AddressChanged(e) => {
                self.replace(setting().field(if e.address.contains(':') {
                    "ipv6"
                } else {
                    "ipv4"
                }));
            }
            // `nodes.rs` records the deletion, under the node's key. The edits stay for a revert of it.
            Kind::Deleted(_) => {}
            // These are revocations, or no file writes them.
            Kind::Created(_)
            | Kind::ConfigIssued(_)
            | Kind::Replaced(_)
            | Kind::Approved(_)
            | Kind::OwnerChanged(_)
            | Kind::EndpointsChanged(_)
            | Kind::KeyRenewed(_)
            | Kind::KeyExpiring(_)
            | Kind::Verified(_)
            | Kind::KeyExpired(_)
            | Kind::LoggedIn(_)
            | Kind::LoggedOut(_) => {}
        }
    }

    fn edit_members(&mut self, group: &str, ids: impl IntoIterator<Item = impl AsRef<str>>) {
        let setting = Setting::new("group", group);
        ids.into_iter().for_each(|id| self.replace(setting.member(id.as_ref())));
    }

    fn edit_group(&mut self, kind: &group_event::Kind) {
        use group_event::Kind;
        let tenant = self.tenant;
        match kind {
            Kind::Created(e) => self.edit_members(&e.name, e.node_ids.iter().chain(&e.user_ids)),
            Kind::Updated(e) => {
                let Some(group) = tenant.groups.get(&GroupId::of(&e.group_id)) else { return };
                let name = e.name.as_deref().unwrap_or(&group.name);
                if e.name.is_some() {
                    self.rename_group(group, name);
                }
                let users = e.added_user_ids.iter().chain(&e.removed_user_ids);
                let nodes = e.added_node_ids.iter().chain(&e.removed_node_ids);
                self.edit_members(name, nodes.chain(users.filter(|_| group.source.is_none())));
                self.replace_fields(
                    &Setting::new("group", name),
                    &[("source", e.source.is_some())],
                );
            }
            Kind::Deleted(e) => {
                let Some(group) = tenant.groups.get(&GroupId::of(&e.group_id)) else { return };
                self.edit_members(&group.name, members_of(group));
            }
        }
    }

    /// For a file with the former name, a command has moved the members to another group, and edited the rules.
    fn rename_group(&mut self, group: &Group, name: &str) {
        let is_file = self.source() == Source::File;
        let renamed = Setting::new("group", name);
        for entry in self.tenant.ledger.edits_of(&Setting::new("group", &group.name)) {
            self.insert(Entry { key: renamed.field(&entry.key.detail), ..Entry::clone(entry) });
            if is_file {
                self.lift(&entry.key);
            }
        }
        if is_file {
            return;
        }

        self.edit_members(&group.name, members_of(group));
        self.edit_members(name, members_of(group));
        let policy = self.tenant.policy();
        let rules = policy.all_rules().map(|it| ("rule", &it.name, &it.pairs));
        let ssh = policy.all_ssh().map(|it| ("ssh_rule", &it.name, &it.pairs));
        for (kind, name, pairs) in rules.chain(ssh) {
            if pairs.terms().any(|it| *it == Term::Group(group.id)) {
                self.replace(Setting::new(kind, name).whole());
            }
        }
    }

    fn edit_route(&mut self, kind: &route_event::Kind) {
        use route_event::Kind;
        let tenant = self.tenant;
        let setting_of = |route: &Route| Setting::route(route.via, route.subnet());
        match kind {
            // A machine advertises a deleted route again, which has no effect until it is approved.
            Kind::Created(e) if e.offered => {}
            Kind::Created(e) => {
                let setting =
                    Setting::route(&e.node_id, e.local_prefix.as_ref().unwrap_or(&e.prefix));
                self.overwrite_if_file(&setting);
                self.create(&setting);
            }
            Kind::Updated(e) => {
                let Some(route) = tenant.routes.get(&RouteId::of(&e.route_id)) else { return };
                let setting = setting_of(route);
                if e.approved() {
                    self.overwrite_if_file(&setting);
                }
                let fields = [
                    ("prefix", e.prefix.is_some()),
                    ("masquerade", e.masquerade.is_some()),
                    ("inbound", e.inbound.is_some()),
                ];
                self.replace_fields(&setting, &fields);
                if let Some(router) = &e.node_id {
                    self.replace(setting.whole());
                    self.replace(Setting::route(router, route.subnet()).whole());
                }
                self.store_former_route(route);
            }
            Kind::Deleted(e) => {
                let route = tenant.routes.get(&RouteId::of(&e.route_id));
                let Some(route) = route.filter(|it| !it.awaits_approval) else { return };
                self.overwrite_if_file(&setting_of(route));
                self.replace(setting_of(route).whole());
                self.store_former_route(route);
            }
        }
    }

    fn edit_cvlan(&mut self, kind: &cvlan_event::Kind) {
        match kind {
            cvlan_event::Kind::Updated(e) => {
                let fields = [
                    ("approval", e.approval.is_some()),
                    ("selfService", e.self_service.is_some()),
                    ("apps", e.apps.is_some()),
                    ("taildrop", e.taildrop.is_some()),
                    ("flowLogs", e.flow_logs.is_some()),
                ];
                self.replace_fields(&Setting::new("cvlan", &e.cvlan_id), &fields);
            }
            cvlan_event::Kind::Created(_) | cvlan_event::Kind::Deleted(_) => {}
        }
    }

    /// As for a name, the entry counts only while the gateway does not exist.
    fn edit_gateway(&mut self, kind: &gateway_event::Kind) {
        if let gateway_event::Kind::Unset(e) = kind {
            self.replace(Setting::new("gateway", &e.cvlan_id).whole());
        }
    }

    fn edit_policy(&mut self, policy_event::Kind::Changed(change): &policy_event::Kind) {
        let before = self.tenant.policy();
        let after = before.with(change);
        // The first change has all rules, and does not end the default one.
        let ended: Vec<&Rule> = match before.revision {
            Seq(0) => before.all_rules().map(|it| &**it).collect(),
            _ => {
                change.ended.iter().filter_map(|it| Some(&**before.find_rule(it.number)?)).collect()
            }
        };
        let added: Vec<&Rule> = match before.revision {
            Seq(0) => after.all_rules().map(|it| &**it).collect(),
            _ => {
                change.added.iter().filter_map(|it| Some(&**after.find_rule(it.number)?)).collect()
            }
        };
        // An expiry is no edit.
        let now_ms = self.event.time.as_ref().map_or(0, timestamp_ms);
        let live = ended.into_iter().filter(|it| it.is_live(now_ms));
        self.edit_parts(
            "rule",
            live.clone().map(rule_lists).collect(),
            added.into_iter().map(rule_lists).collect(),
        );
        live.for_each(|rule| self.store_former_rule(rule));

        if change.ssh.is_some() {
            let old = before.unexpired_ssh(now_ms).map(ssh_rule_lists).collect();
            self.edit_parts(
                "ssh_rule",
                old,
                after.unexpired_ssh(now_ms).map(ssh_rule_lists).collect(),
            );
            before.unexpired_ssh(now_ms).for_each(|rule| self.store_former_ssh_rule(rule));
        }
        if change.services.is_some() {
            self.edit_parts(
                "service",
                lists("ports", &before.services),
                lists("ports", &after.services),
            );
            self.store_former_definitions("service", &before.services);
        }
        if change.subnets.is_some() {
            let field = "prefixes";
            self.edit_parts("subnet", lists(field, &before.subnets), lists(field, &after.subnets));
            self.store_former_definitions("subnet", &before.subnets);
        }
        if change.tag_owners.is_some() {
            let old = lists("owners", &before.tag_owners);
            self.edit_parts("tag_owners", old, lists("owners", &after.tag_owners));
            self.store_former_definitions("tag_owners", &before.tag_owners);
        }
        if change.auto_approvers.is_some() {
            let old = lists("approvers", &before.auto_approvers);
            self.edit_parts("auto_approvers", old, lists("approvers", &after.auto_approvers));
            self.store_former_definitions("auto_approvers", &before.auto_approvers);
        }
        let routers = [("routers", before.routers != after.routers)];
        self.replace_fields(&Setting::new("policy", "policy"), &routers);
    }

    fn edit_parts(
        &mut self,
        kind: &str,
        old: BTreeMap<String, Lists>,
        new: BTreeMap<String, Lists>,
    ) {
        let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        for name in names.into_iter().filter(|name| old.get(*name) != new.get(*name)) {
            let setting = Setting::new(kind, name);
            self.overwrite_if_file(&setting);
            match (old.get(name), new.get(name)) {
                (None, _) => self.create(&setting),
                (_, None) => self.replace(setting.whole()),
                (Some(old), Some(new)) => {
                    for ((field, old), (_, new)) in old.iter().zip(new).filter(|(a, b)| a != b) {
                        self.edit(setting.field(field), appended_values(old, new));
                    }
                }
            }
        }
    }
}

/// No file edits the users of a provider's group.
fn members_of(group: &Group) -> impl Iterator<Item = String> {
    let users = group.users.iter().filter(|_| group.source.is_none());
    group.nodes.iter().map(|id| id.text()).chain(users.map(|id| id.text()))
}

fn appended_values(old: &[String], new: &[String]) -> Vec<String> {
    let old = BTreeSet::from_iter(old);
    let new = BTreeSet::from_iter(new);
    new.difference(&old).filter(|_| old.is_subset(&new)).map(|it| (*it).clone()).collect()
}

fn lists<T: ToString>(
    field: &'static str,
    parts: &BTreeMap<String, Vec<T>>,
) -> BTreeMap<String, Lists> {
    let lists = |values: &Vec<T>| vec![(field, values.iter().map(T::to_string).collect())];
    parts.iter().map(|(name, values)| (name.clone(), lists(values))).collect()
}

fn rule_lists(rule: &Rule) -> (String, Lists) {
    // A description gives no access, so a file may overwrite it.
    let v1::PolicyRule {
        name,
        allow,
        deny,
        from,
        except,
        to,
        to_except,
        until: _,
        description: _,
        disabled: _,
    } = rule.to_proto(Term::to_string);
    let until = Vec::from_iter(rule.until_ms.map(|ms| ms.to_string()));
    let lists = [
        ("allow", allow),
        ("deny", deny),
        ("from", from),
        ("except", except),
        ("to", to),
        ("toExcept", to_except),
        ("until", until),
        ("disabled", vec![rule.is_disabled.to_string()]),
    ];
    (name, lists.into())
}

fn ssh_rule_lists(rule: &SshRule) -> (String, Lists) {
    let (name, mut lists) = rule_lists(&rule.into());
    lists.push(("as", rule.accounts.clone()));
    lists.push(("check", Vec::from_iter(rule.check_ms.map(check_text))));
    (name, lists)
}
