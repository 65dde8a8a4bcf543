//! The kinds of resource that have settings, and how their fields compare.

use cvlan_proto::v1::FieldChange;
use std::collections::BTreeSet;

macro_rules! named_enum {
    ($(#[$doc:meta])* $Name:ident { $($Variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $Name { $($Variant,)* }

        impl $Name {
            pub const ALL: &[Self] = &[$(Self::$Variant,)*];

            pub fn as_str(self) -> &'static str {
                match self { $(Self::$Variant => $text,)* }
            }

            pub fn parse(text: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|it| it.as_str() == text)
            }
        }
    };
}

named_enum! {
    /// `ResourceChange.kind`, in the order of a diff.
    ResourceKind {
        Tenant = "tenant",
        Cvlan = "cvlan",
        Gateway = "gateway",
        Node = "node",
        Group = "group",
        Route = "route",
        Site = "site",
        Name = "name",
        Domain = "domain",
        Policy = "policy",
        Service = "service",
        Subnet = "subnet",
        TagOwners = "tag_owners",
        Rule = "rule",
        Test = "test",
        User = "user",
        Token = "token",
        ApiKey = "api_key",
    }
}

named_enum! {
    /// `ResourceChange.action`.
    Action {
        Create = "create",
        Update = "update",
        Delete = "delete",
    }
}

impl ResourceKind {
    /// Returns true for custom DNS records and split DNS domains.
    pub fn is_dns(self) -> bool {
        matches!(self, Self::Name | Self::Domain)
    }

    /// The noun of the kind's events. Records and domains share theirs.
    pub fn event_noun(self) -> &'static str {
        if self.is_dns() { Self::Name } else { self }.as_str()
    }

    /// Returns true for the parts of the access rules, which change together.
    pub fn is_policy(self) -> bool {
        matches!(
            self,
            Self::Policy | Self::Service | Self::Subnet | Self::TagOwners | Self::Rule | Self::Test
        )
    }
}

/// The settings of one resource, in display order. Other resources appear as ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fields(Vec<(String, Vec<String>)>);

impl Fields {
    pub(super) fn with_list(
        mut self,
        field: &str,
        values: impl IntoIterator<Item = impl ToString>,
    ) -> Self {
        self.set(field, values.into_iter().map(|value| value.to_string()).collect());
        self
    }

    /// Empty text is no value.
    pub(super) fn with(self, field: &str, value: impl ToString) -> Self {
        self.with_list(field, Some(value.to_string()).filter(|text| !text.is_empty()))
    }

    pub(super) fn set(&mut self, field: &str, values: Vec<String>) {
        match self.0.iter_mut().find(|(name, _)| name == field) {
            Some((_, existing)) => *existing = values,
            None => self.0.push((field.to_owned(), values)),
        }
    }

    pub(super) fn list(&self, field: &str) -> &[String] {
        self.0.iter().find(|(name, _)| name == field).map_or(&[], |(_, values)| values)
    }

    pub(super) fn text(&self, field: &str) -> &str {
        self.list(field).first().map_or("", String::as_str)
    }

    pub(super) fn flag(&self, field: &str) -> bool {
        self.text(field) == "true"
    }

    /// Gives the field its `after` value. In a set, other members stay.
    pub(super) fn apply(&mut self, change: &FieldChange) {
        let mut values = change.after.clone();
        if change.is_set {
            values.extend(subtract(self.list(&change.field), &change.before));
            values.sort();
            values.dedup();
        }
        self.set(&change.field, values);
    }

    /// The fields in which `after` differs.
    pub(super) fn compare(&self, after: &Self, kind: ResourceKind) -> Vec<FieldChange> {
        let is_new = |name: &&String| self.0.iter().all(|(known, _)| known != *name);
        let added = after.0.iter().map(|(name, _)| name).filter(is_new);
        let compare = |field: &String| {
            let (before, after) = (self.list(field), after.list(field));
            let is_set = matches!(
                (kind, field.as_str()),
                (ResourceKind::Node, "tags") | (ResourceKind::Group, "nodes" | "users")
            );
            let (before, after) = match is_set {
                true => (subtract(before, after), subtract(after, before)),
                false => (before.to_vec(), after.to_vec()),
            };
            let change = FieldChange { field: field.clone(), before, after, is_set };
            (!is_same(field, &change.before, &change.after)).then_some(change)
        };
        self.0.iter().map(|(name, _)| name).chain(added).filter_map(compare).collect()
    }
}

/// A failover reorders a gateway's vrouters, which is not a change of its settings.
pub(super) fn is_same(field: &str, a: &[String], b: &[String]) -> bool {
    a == b || field == "vrouters" && a.len() == b.len() && subtract(a, b).is_empty()
}

pub(super) fn subtract(values: &[String], removed: &[String]) -> Vec<String> {
    let removed: BTreeSet<&String> = removed.iter().collect();
    values.iter().filter(|value| !removed.contains(value)).cloned().collect()
}
