//! The custom records and split DNS domains of a network map.

use crate::NAMES_MAX;
use cvlan_base::name::NAME_MAX as LABEL_MAX;
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;
use uuid::Uuid;

/// Maximum length of a domain name without its trailing dot (RFC 1035 §2.3.4).
const DOMAIN_NAME_MAX: usize = 253;
/// Maximum length of each list of a row. It leaves room for a later controller with higher limits.
const TARGETS_MAX: usize = 32;

/// A parsed [`v1::Name`]: a split DNS domain if it has servers, otherwise a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MapName {
    pub id: Uuid,
    /// Absolute, lower case, without a trailing dot. The root is `.`.
    pub name: String,
    /// Only the nodes that are in the map, and this node, count as targets.
    pub nodes: Vec<Uuid>,
    /// Those of `nodes` that are offline.
    pub offline: Vec<Uuid>,
    /// Targets that are given as addresses.
    pub addresses: Vec<IpAddr>,
    /// The name servers of a split DNS domain.
    pub servers: Vec<IpAddr>,
}

impl MapName {
    /// Returns `None` if any field is malformed or too long.
    pub fn parse(row: &v1::Name) -> Option<Self> {
        let is_valid = match row.servers.is_empty() {
            true => is_domain_name(row.name.strip_prefix("*.").unwrap_or(&row.name)),
            false => row.name == "." || is_domain_name(&row.name),
        };
        is_valid.then_some(Self {
            id: row.id.parse().ok()?,
            name: row.name.clone(),
            nodes: parse_list(&row.nodes)?,
            offline: parse_list(&row.offline)?,
            addresses: parse_list(&row.addresses)?,
            servers: parse_list(&row.servers)?,
        })
    }

    /// Returns true for a split DNS domain.
    pub fn is_domain(&self) -> bool {
        !self.servers.is_empty()
    }
}

fn parse_list<T: FromStr>(texts: &[String]) -> Option<Vec<T>> {
    if texts.len() > TARGETS_MAX {
        return None;
    }
    texts.iter().map(|text| text.parse().ok()).collect()
}

fn is_domain_name(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    let is_label =
        |label: &str| (1..=LABEL_MAX).contains(&label.len()) && label.bytes().all(is_allowed);
    name.len() <= DOMAIN_NAME_MAX && name.split('.').all(is_label)
}

/// Two rows share a name for a moment when one replaces the other. The lower id wins.
type ByName = BTreeMap<String, BTreeMap<Uuid, Arc<MapName>>>;

/// The rows by id, with their indexes.
#[derive(Debug, Default, PartialEq)]
pub(super) struct NameRows {
    rows: BTreeMap<Uuid, Arc<MapName>>,
    records: ByName,
    domains: ByName,
    /// The number of records below each name.
    ancestors: BTreeMap<String, usize>,
}

impl NameRows {
    pub fn new(names: &v1::Names) -> Self {
        let mut rows = Self::default();
        rows.apply_delta(names);
        rows
    }

    pub fn iter(&self) -> impl Iterator<Item = &MapName> {
        self.rows.values().map(Arc::as_ref)
    }

    pub fn record(&self, name: &str) -> Option<&MapName> {
        first(&self.records, name)
    }

    pub fn domain(&self, name: &str) -> Option<&MapName> {
        first(&self.domains, name)
    }

    pub fn has_records_below(&self, name: &str) -> bool {
        self.ancestors.contains_key(name)
    }

    /// A malformed upsert removes the earlier version of its row.
    pub fn apply_delta(&mut self, names: &v1::Names) {
        let ids = names.removed.iter().chain(names.upserts.iter().map(|row| &row.id));
        ids.filter_map(|id| id.parse().ok()).for_each(|id| self.remove(&id));
        for row in names.upserts.iter().filter_map(MapName::parse) {
            self.remove(&row.id);
            if self.rows.len() < NAMES_MAX {
                self.insert(Arc::new(row));
            }
        }
    }

    fn insert(&mut self, row: Arc<MapName>) {
        self.index_of(&row).entry(row.name.clone()).or_default().insert(row.id, row.clone());
        for ancestor in record_ancestors(&row) {
            *self.ancestors.entry(ancestor.to_owned()).or_default() += 1;
        }
        self.rows.insert(row.id, row);
    }

    fn remove(&mut self, id: &Uuid) {
        let Some(row) = self.rows.remove(id) else { return };
        let index = self.index_of(&row);
        match index.get_mut(&row.name) {
            Some(rows) if rows.len() > 1 => drop(rows.remove(id)),
            _ => drop(index.remove(&row.name)),
        }
        for ancestor in record_ancestors(&row) {
            match self.ancestors.get_mut(ancestor) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.ancestors.remove(ancestor)),
            }
        }
    }

    fn index_of(&mut self, row: &MapName) -> &mut ByName {
        if row.is_domain() { &mut self.domains } else { &mut self.records }
    }
}

fn first<'a>(index: &'a ByName, name: &str) -> Option<&'a MapName> {
    index.get(name)?.values().next().map(Arc::as_ref)
}

/// `b.c` and `c` for the record `a.b.c`. A domain has none.
fn record_ancestors(row: &MapName) -> impl Iterator<Item = &str> {
    let name = Some(row.name.as_str()).filter(|_| !row.is_domain());
    std::iter::successors(name, |name| Some(name.split_once('.')?.1)).skip(1)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::network_map::SharedMap;

    pub(crate) fn record(id: u128, name: &str) -> v1::Name {
        let (id, addresses) = (Uuid::from_u128(id).to_string(), vec!["192.0.2.1".into()]);
        v1::Name { id, name: name.into(), addresses, ..v1::Name::default() }
    }

    pub(crate) fn delta(upserts: &[v1::Name], removed: &[u128]) -> v1::Names {
        let removed = removed.iter().map(|id| Uuid::from_u128(*id).to_string()).collect();
        v1::Names { upserts: upserts.to_vec(), removed }
    }

    fn domain(id: u128, name: &str) -> v1::Name {
        v1::Name { addresses: vec![], servers: vec!["192.0.2.53".into()], ..record(id, name) }
    }

    #[test]
    fn malformed_rows_do_not_parse() {
        let valid = record(1, "wiki.example");
        for (row, is_valid) in [
            (record(1, "*.apps.example"), true),
            (v1::Name { addresses: vec![], ..valid.clone() }, true),
            (domain(1, "."), true),
            (record(1, "."), false),
            (record(1, "*"), false),
            (record(1, "a.*.example"), false),
            (domain(1, "*.example"), false),
            (record(1, "Wiki.example"), false),
            (record(1, "wiki.example."), false),
            (record(1, "a.example\n192.0.2.9 b.example"), false),
            (record(1, &format!("{}.example", "a".repeat(64))), false),
            (record(1, &["a"; 128].join(".")), false),
            (v1::Name { id: "1".into(), ..valid.clone() }, false),
            (v1::Name { nodes: vec!["web".into()], ..valid.clone() }, false),
            (v1::Name { servers: vec!["ns.example".into()], ..valid.clone() }, false),
            (v1::Name { addresses: vec!["::1".into(); TARGETS_MAX + 1], ..valid.clone() }, false),
        ] {
            assert_eq!(MapName::parse(&row).is_some(), is_valid, "{row:?}");
        }
    }

    #[test]
    fn deltas_lead_to_the_same_indexes_as_a_full_map() {
        let map = SharedMap::default();
        let first = [record(1, "a.b.example"), record(2, "*.b.example"), domain(3, "corp.test")];
        map.apply_names(true, &delta(&first, &[]));
        let below = |name| map.read().has_records_below(name);
        assert_eq!(
            ["b.example", "example", "a.b.example", "test"].map(below),
            [true, true, false, false]
        );
        assert!(
            map.read().record("*.b.example").is_some()
                && map.read().record("x.b.example").is_none()
        );
        assert!(
            map.read().domain("corp.test").is_some() && map.read().record("corp.test").is_none()
        );
        // Row 4 takes the name of row 1 before that is removed. Row 2 becomes malformed.
        map.apply_names(false, &delta(&[record(4, "a.b.example"), record(2, "")], &[]));
        map.apply_names(false, &delta(&[domain(3, ".")], &[1]));
        let full = SharedMap::default();
        full.apply_full_with_names(
            None,
            &[],
            &delta(&[domain(3, "."), record(4, "a.b.example")], &[]),
        );
        assert_eq!(*map.read(), *full.read());
        map.apply_names(false, &delta(&[], &[4]));
        assert!(!below("example"));
    }

    #[test]
    fn the_number_of_rows_is_bounded() {
        let rows: Vec<_> = (0..=NAMES_MAX as u128).map(|id| record(id, "a.example")).collect();
        assert_eq!(NameRows::new(&delta(&rows, &[])).iter().count(), NAMES_MAX);
    }
}
