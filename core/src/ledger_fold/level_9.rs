//! The restrictions that feature level 9 records. It exists only so that a replay of such a log gives the same digests, and
//! must not change. No decision reads these entries: [`edit_of`] converts those whose history is trimmed.

use super::Observer;
use crate::dns::{DnsName, NameKind};
use crate::event::timestamp_ms;
use crate::id::{CvlanId, GroupId, NameId, NodeId, RouteId, UserId};
use crate::policy::rule::Effect;
use crate::policy::selector::Term;
use crate::state::ledger::{Entry, EntryKey, EntryKind, Setting};
use crate::state::{Approval, Node, Route};
use cvlan_proto::v1::event::Body;
use cvlan_proto::v1::{self, group_event, name_event, node_event, policy_event, route_event};
use std::collections::BTreeMap;

/// The edit that such an entry stands for; `None` for the kinds that later levels record too.
pub(super) fn edit_of(EntryKey { subject, kind, detail }: &EntryKey) -> Option<EntryKey> {
    use EntryKind as K;
    let setting = |kind| Setting::new(kind, subject);
    Some(match kind {
        K::MemberRemoved | K::MemberRestricted => setting("group").member(detail),
        K::TagRemoved | K::TagRestricted => setting("node").member(detail),
        K::AllowNarrowed | K::AllowDeleted | K::DenyAdded => setting("rule").whole(),
        K::RouteDeleted => Setting::route(subject, detail).whole(),
        K::RecordDeleted => Setting::dns_name("name", subject, detail).whole(),
        K::DomainDeleted => Setting::dns_name("domain", subject, detail).whole(),
        K::ApprovalRequired => setting("cvlan").field("approval"),
        K::SelfServiceEnded => setting("cvlan").field("selfService"),
        K::AppsEnded => setting("cvlan").field("apps"),
        _ => return None,
    })
}

impl Observer<'_> {
    pub(super) fn observe_level_9(&mut self, body: &Body) {
        match body {
            Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::TagsChanged(e)) }) => {
                let node = self.tenant.nodes.get(&NodeId::of(&e.node_id));
                node.iter().for_each(|node| self.observe_tags(node, &e.tags));
            }
            Body::Group(e) => e.kind.iter().for_each(|kind| self.observe_group(kind)),
            Body::Route(e) => e.kind.iter().for_each(|kind| self.observe_route(kind)),
            Body::Name(e) => e.kind.iter().for_each(|kind| self.observe_name(kind)),
            Body::Policy(e) => e.kind.iter().for_each(|kind| self.observe_policy(kind)),
            Body::Cvlan(e) => e.kind.iter().for_each(|kind| self.observe_cvlan(kind)),
            _ => {}
        }
    }

    fn observe_tags(&mut self, node: &Node, tags: &[String]) {
        for tag in node.tags.iter().filter(|it| !tags.contains(it)) {
            self.lift(&EntryKind::TagRestricted.key(node.id, tag));
            if !self.is_restricted(&Term::Tag(tag.as_str().into())) {
                self.record(EntryKind::TagRemoved.key(node.id, tag));
            }
        }
        for tag in tags.iter().filter(|it| !node.tags.contains(it)) {
            self.lift(&EntryKind::TagRemoved.key(node.id, tag));
            if self.is_restricted(&Term::Tag(tag.as_str().into())) {
                self.record(EntryKind::TagRestricted.key(node.id, tag));
            }
        }
    }

    fn is_restricted(&self, term: &Term) -> bool {
        self.tenant
            .policy
            .as_ref()
            .is_some_and(|it| it.rules.values().any(|rule| rule.restricts(term)))
    }

    fn observe_group(&mut self, kind: &group_event::Kind) {
        use group_event::Kind;
        match kind {
            Kind::Created(e) => {
                for id in e.node_ids.iter().chain(&e.user_ids) {
                    self.lift(&EntryKind::MemberRemoved.key(&e.name, id));
                }
            }
            Kind::Updated(e) => self.observe_group_update(e),
            Kind::Deleted(e) => {
                let Some(group) = self.tenant.groups.get(&GroupId::of(&e.group_id)) else { return };
                let users = group.users.iter().filter(|_| group.source.is_none()).map(UserId::text);
                for id in group.nodes.iter().map(NodeId::text).chain(users) {
                    self.record(EntryKind::MemberRemoved.key(&group.name, id));
                }
            }
        }
    }

    fn observe_group_update(&mut self, updated: &v1::GroupUpdated) {
        let Some(group) = self.tenant.groups.get(&GroupId::of(&updated.group_id)) else { return };
        let name = updated.name.as_deref().unwrap_or(&group.name);
        if updated.name.is_some() {
            for entry in self.tenant.ledger.of_subject(group.name.to_string()).filter(|it| {
                matches!(it.key.kind, EntryKind::MemberRemoved | EntryKind::MemberRestricted)
            }) {
                self.lift(&entry.key);
                self.insert(Entry {
                    key: entry.key.kind.key(name, &entry.key.detail),
                    ..Entry::clone(entry)
                });
            }
        }

        // No change set edits the users of a provider's group.
        let users = updated.removed_user_ids.iter().filter(|_| group.source.is_none());
        for id in updated.removed_node_ids.iter().chain(users) {
            self.lift(&EntryKind::MemberRestricted.key(name, id));
            self.record(EntryKind::MemberRemoved.key(name, id));
        }
        for id in updated.added_node_ids.iter().chain(&updated.added_user_ids) {
            self.lift(&EntryKind::MemberRemoved.key(name, id));
        }

        if self.is_restricted(&Term::Group(group.id)) {
            let users = updated.added_user_ids.iter().filter(|_| group.source.is_none());
            for id in updated.added_node_ids.iter().chain(users) {
                self.record(EntryKind::MemberRestricted.key(name, id));
            }
        }
    }

    fn observe_cvlan(&mut self, kind: &v1::cvlan_event::Kind) {
        let v1::cvlan_event::Kind::Updated(updated) = kind else { return };
        let Some(cvlan) = self.tenant.cvlans.get(&CvlanId::of(&updated.cvlan_id)) else { return };
        let approval = Approval::of(updated.approval()).map(|it| it > cvlan.record.approval);
        let self_service = updated.self_service.map(|is_on| !is_on);
        for (kind, tightens) in [
            (EntryKind::ApprovalRequired, approval),
            (EntryKind::SelfServiceEnded, self_service),
            (EntryKind::AppsEnded, updated.apps.map(|is_on| !is_on)),
        ] {
            match tightens {
                Some(true) => self.record(kind.key(&updated.cvlan_id, "")),
                Some(false) => self.lift_all(&updated.cvlan_id, &[kind]),
                None => {}
            }
        }
    }

    fn observe_route(&mut self, kind: &route_event::Kind) {
        use route_event::Kind;
        let routes = &self.tenant.routes;
        let key_of = |route: &Route| EntryKind::RouteDeleted.key(route.via, route.prefix);
        match kind {
            // A machine advertises a deleted route again, which lifts nothing.
            Kind::Created(e) if e.offered => {}
            Kind::Created(e) => {
                self.lift(&EntryKind::RouteDeleted.key(&e.node_id, &e.prefix));
            }
            Kind::Updated(e) => {
                if let Some(route) = routes
                    .get(&RouteId::of(&e.route_id))
                    .filter(|_| e.approved() || e.prefix.is_some())
                {
                    let prefix = e.prefix().parse().unwrap_or(route.prefix);
                    self.lift(&EntryKind::RouteDeleted.key(route.via, prefix));
                }
            }
            Kind::Deleted(e) => {
                if let Some(route) =
                    routes.get(&RouteId::of(&e.route_id)).filter(|it| !it.awaits_approval)
                {
                    self.record(key_of(route));
                }
            }
        }
    }

    /// An entry counts only while its name does not exist, so a creation need not lift it.
    fn observe_name(&mut self, kind: &name_event::Kind) {
        if let name_event::Kind::Deleted(e) = kind
            && let Some(name) = self.tenant.names.get(NameId::of(&e.name_id))
        {
            let kind = match name.kind() {
                NameKind::Record => EntryKind::RecordDeleted,
                NameKind::Domain => EntryKind::DomainDeleted,
            };
            self.record(kind.key(name.cvlan, DnsName::stored(&name.name)));
        }
    }

    fn observe_policy(&mut self, kind: &policy_event::Kind) {
        let policy_event::Kind::Changed(change) = kind;
        let policy = self.tenant.policy();
        let now_ms = self.event.time.as_ref().map_or(0, timestamp_ms);
        let mut ended = BTreeMap::new();
        for rule in change.ended.iter().filter_map(|it| policy.rules.get(&it.number)) {
            self.lift(&EntryKind::DenyAdded.key(&rule.name, ""));
            self.lift(&EntryKind::AllowNarrowed.key(&rule.name, ""));
            ended.insert(&*rule.name, rule);
            if rule.effect == Effect::Allow && rule.is_live(now_ms) {
                self.record(EntryKind::AllowDeleted.key(&rule.name, ""));
            }
        }
        for rule in change.added.iter().filter_map(|it| it.rule.as_ref()) {
            self.lift(&EntryKind::AllowDeleted.key(&rule.name, ""));
            if !rule.deny.is_empty() {
                self.record(EntryKind::DenyAdded.key(&rule.name, ""));
            } else if ended
                .get(&*rule.name)
                .is_some_and(|old| is_narrowed(&old.to_proto(Term::to_string), rule))
            {
                self.record(EntryKind::AllowNarrowed.key(&rule.name, ""));
            }
        }
    }
}

/// Returns true if an allow lost a port or a selector, or gained an exception or an end. It may have gained others.
fn is_narrowed(old: &v1::PolicyRule, new: &v1::PolicyRule) -> bool {
    let loses = |old: &[String], new: &[String]| {
        !new.iter().any(|it| it == "any" || it == "all") && old.iter().any(|it| !new.contains(it))
    };
    let pairs = [
        (&old.allow, &new.allow),
        (&old.from, &new.from),
        (&old.to, &new.to),
        (&new.except, &old.except),
        (&new.to_except, &old.to_except),
    ];
    old.deny.is_empty()
        && (pairs.iter().any(|(a, b)| loses(a, b)) || old.until.is_none() && new.until.is_some())
}
