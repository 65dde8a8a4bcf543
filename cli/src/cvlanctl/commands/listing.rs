//! Fetches lists of CVLANs and nodes. The controller filters and sorts by most fields; tags,
//! addresses and last-seen times are handled client-side.

use crate::api::client::{Client, LIST_MAX};
use crate::commands::tenant::Filter;
use crate::failure::Failure;
use crate::output::print::text;
use serde_json::Value;
use std::net::IpAddr;

/// A list request.
pub struct Listing<'a> {
    /// The API's path, without a query.
    pub path: String,
    /// Flags common to all list commands.
    pub filter: Filter,
    /// Query parameters specific to this resource type.
    pub params: &'a [(&'a str, Option<&'a str>)],
    /// `--sort` keys that the controller does not support (addresses and times), with their JSON
    /// fields.
    pub client_sort_keys: &'a [(&'a str, &'a str)],
    /// Only items that have all these tags.
    pub tags: &'a [String],
}

impl Listing<'_> {
    pub async fn fetch(mut self, client: &mut Client) -> Result<Vec<Value>, Failure> {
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
        let needs_all = client_key.is_some() || !self.tags.is_empty();
        let path = format!("{}{}", self.path, self.filter.query(self.params));
        let mut items = client.list(&path, if needs_all { LIST_MAX } else { limit }).await?;
        items.retain(|item| has_tags(item, self.tags));
        if let Some((_, field)) = client_key {
            sort_by(&mut items, field, descending);
        }
        items.truncate(limit);
        Ok(items)
    }
}

fn has_tags(item: &Value, wanted: &[String]) -> bool {
    let tags = item.get("tags").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    wanted.iter().all(|tag| tags.iter().any(|present| present.as_str() == Some(tag)))
}

/// Sorts addresses numerically and timestamps chronologically. Items without a value come last.
fn sort_by(items: &mut [Value], field: &str, descending: bool) {
    let value = |item: &Value| {
        let text = text(item, field);
        let address: Option<IpAddr> = text.split('/').next().and_then(|a| a.parse().ok());
        // Strip the Z, which would sort after the digits of a fraction.
        let time = text.trim_end_matches('Z').to_owned();
        (!text.is_empty()).then_some((address, time))
    };
    items.sort_by(|one, other| match (value(one), value(other)) {
        (Some(one), Some(other)) if descending => other.cmp(&one),
        (Some(one), Some(other)) => one.cmp(&other),
        (one, other) => other.is_some().cmp(&one.is_some()),
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn addresses_are_sorted_as_numbers() {
        let check = |descending: bool, wanted: &[&str]| {
            let mut items = ["10.0.0.10", "", "10.0.0.9", "10.0.0.0/24"]
                .map(|address| json!({ "ipv4": address }))
                .to_vec();
            sort_by(&mut items, "ipv4", descending);
            assert_eq!(items.iter().map(|i| text(i, "ipv4")).collect::<Vec<_>>(), wanted);
        };
        check(false, &["10.0.0.0/24", "10.0.0.9", "10.0.0.10", ""]);
        check(true, &["10.0.0.10", "10.0.0.9", "10.0.0.0/24", ""]);
    }

    #[test]
    fn machines_are_sorted_by_last_seen() {
        let times =
            ["2026-01-31T09:15:00.250Z", "", "2026-01-31T09:15:00Z", "2026-01-30T23:00:00Z"];
        let mut items = times.map(|time| json!({ "lastSeenAt": time })).to_vec();
        sort_by(&mut items, "lastSeenAt", true);
        let sorted: Vec<_> = items.iter().map(|item| text(item, "lastSeenAt")).collect();
        assert_eq!(sorted, [times[0], times[2], times[3], times[1]]);
    }

    #[test]
    fn all_tags_must_match() {
        let item = json!({"tags": ["iot", "red"]});
        for (wanted, has) in [(vec![], true), (vec!["iot"], true), (vec!["iot", "blue"], false)] {
            let wanted: Vec<String> = wanted.into_iter().map(str::to_owned).collect();
            assert_eq!(has_tags(&item, &wanted), has, "{wanted:?}");
        }
    }
}
