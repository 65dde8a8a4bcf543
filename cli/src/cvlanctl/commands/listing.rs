//! Fetches lists of CVLANs and nodes. The controller filters and sorts by most fields; tags,
//! addresses and last-seen times are handled client-side.

use crate::api::client::{Client, LIST_MAX};
use crate::api::parsed::{Page, Parsed};
use crate::commands::tenant::Filter;
use crate::failure::Failure;
use cvlan_operations::Operation;
use cvlan_proto::Timestamp;
use cvlan_proto::v1::Node;
use std::net::IpAddr;

/// A value that the controller cannot sort by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum SortValue {
    /// The text orders the prefixes of one address.
    Address(IpAddr, String),
    Time {
        seconds: i64,
        nanos: i32,
    },
}

impl SortValue {
    /// Accepts an address or a prefix.
    pub fn address(text: &str) -> Option<Self> {
        Some(Self::Address(text.split('/').next()?.parse().ok()?, text.to_owned()))
    }

    pub fn time(time: Option<Timestamp>) -> Option<Self> {
        time.map(|Timestamp { seconds, nanos }| Self::Time { seconds, nanos })
    }
}

pub type SortKey<M> = fn(&M) -> Option<SortValue>;

/// A list request.
pub struct Listing<'a, M> {
    /// Flags common to all list commands.
    pub filter: Filter,
    /// `--sort` keys that the controller does not support.
    pub client_sort_keys: &'a [(&'a str, SortKey<M>)],
    /// A condition that the controller cannot check.
    pub condition: Option<&'a dyn Fn(&M) -> bool>,
}

impl<M> Listing<'_, M> {
    pub async fn fetch(
        mut self,
        client: &mut Client,
        list: impl Operation<Response: Page<Item = M>>,
    ) -> Result<Vec<Parsed<M>>, Failure> {
        let sort = self.filter.sort.clone().unwrap_or_default();
        let (descending, name) = match sort.strip_prefix('-') {
            Some(name) => (true, name),
            None => (false, sort.as_str()),
        };
        let client_key = self.client_sort_keys.iter().find(|(key, _)| *key == name);
        if client_key.is_some() {
            self.filter.sort = None;
        }
        let limit = self.filter.limit;
        let needs_all = client_key.is_some() || self.condition.is_some();
        let fetched = if needs_all { LIST_MAX } else { limit };
        let mut items = client.list(self.filter.apply(list), fetched).await?;
        items.retain(|item| self.condition.is_none_or(|condition| condition(item)));
        if let Some((_, key)) = client_key {
            sort_by(&mut items, *key, descending);
        }
        items.truncate(limit);
        Ok(items)
    }
}

pub fn has_tags(node: &Node, wanted: &[String]) -> bool {
    wanted.iter().all(|tag| node.tags.contains(tag))
}

/// Items without a value come last.
fn sort_by<M>(items: &mut [Parsed<M>], value: SortKey<M>, descending: bool) {
    items.sort_by(|one, other| match (value(one), value(other)) {
        (Some(one), Some(other)) if descending => other.cmp(&one),
        (Some(one), Some(other)) => one.cmp(&other),
        (one, other) => other.is_some().cmp(&one.is_some()),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::parsed::fixture;
    use serde_json::json;

    #[test]
    fn addresses_are_sorted_as_numbers() {
        let check = |descending: bool, wanted: &[&str]| {
            let mut items = ["10.0.0.10", "", "10.0.0.9", "10.0.0.0/24"]
                .map(|address| fixture::<Node>(json!({ "ipv4": address })))
                .to_vec();
            sort_by(&mut items, |node| SortValue::address(&node.ipv4), descending);
            assert_eq!(items.iter().map(|i| i.ipv4.clone()).collect::<Vec<_>>(), wanted);
        };
        check(false, &["10.0.0.0/24", "10.0.0.9", "10.0.0.10", ""]);
        check(true, &["10.0.0.10", "10.0.0.9", "10.0.0.0/24", ""]);
    }

    #[test]
    fn machines_are_sorted_by_last_seen() {
        let times =
            ["2026-01-31T09:15:00.250Z", "", "2026-01-31T09:15:00Z", "2026-01-30T23:00:00Z"];
        let node =
            |time: &str| json!({ "name": time, "lastSeenAt": (!time.is_empty()).then_some(time) });
        let mut items = times.map(|time| fixture::<Node>(node(time)));
        sort_by(&mut items, |node| SortValue::time(node.last_seen_at), true);
        let sorted: Vec<_> = items.iter().map(|item| item.name.clone()).collect();
        assert_eq!(sorted, [times[0], times[2], times[3], times[1]]);
    }

    #[test]
    fn all_tags_must_match() {
        let item = fixture::<Node>(json!({"tags": ["iot", "red"]}));
        for (wanted, has) in [(vec![], true), (vec!["iot"], true), (vec!["iot", "blue"], false)] {
            let wanted: Vec<String> = wanted.into_iter().map(str::to_owned).collect();
            assert_eq!(has_tags(&item, &wanted), has, "{wanted:?}");
        }
    }
}
