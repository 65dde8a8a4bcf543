//! Plans and prunes the sections `names` and `domains`.

use crate::document::entries::EntryId;
use crate::document::export::name_key;
use crate::document::path::{Path, Section};
use crate::document::planner::Planner;
use cvlan_core::Command;
use cvlan_core::dns::{DnsName, NameCommand, NameData, NameEntry, NameKind, parse_servers};
use cvlan_core::id::{CvlanId, NameId};
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::ResourceKind;
use cvlan_core::state::ledger::Setting;
use cvlan_proto::{StringList, v1};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// An entry of either section.
struct Entry<'d> {
    path: Path<'d>,
    kind: NameKind,
    /// A record's `to`, or a domain's `servers`.
    values: &'d Option<StringList>,
    description: &'d Option<String>,
}

fn section_of(kind: NameKind) -> Section {
    match kind {
        NameKind::Record => Section::Names,
        NameKind::Domain => Section::Domains,
    }
}

fn entries(settings: &v1::Settings) -> impl Iterator<Item = Entry<'_>> {
    let records =
        settings.names.iter().map(|(key, it)| (NameKind::Record, key, &it.to, &it.description));
    let domains = settings.domains.iter();
    let domains = domains.map(|(key, it)| (NameKind::Domain, key, &it.servers, &it.description));
    records.chain(domains).map(|(kind, key, values, description)| Entry {
        path: section_of(kind).entry(key),
        kind,
        values,
        description,
    })
}

/// The tenant's records and domains, by the keys that an export gives them.
struct Existing(BTreeMap<(Section, String), Arc<NameEntry>>);

impl Existing {
    fn of(planner: &Planner) -> Self {
        let tenant = planner.tenant();
        let key = |it: &NameEntry| (section_of(it.kind()), name_key(tenant, it));
        Self(tenant.names.iter().map(|it| (key(it), it.clone())).collect())
    }

    /// The CVLAN and the name of an entry. An exported key is valid even if its name would be refused today.
    fn identify(
        &self,
        planner: &Planner,
        Entry { path, kind, .. }: &Entry<'_>,
    ) -> Result<(CvlanId, DnsName), Rejection> {
        if let Some(current) = self.0.get(&(path.section, path.name.to_owned())) {
            return Ok((current.cvlan, current.name.clone()));
        }
        let (cvlan, name) = path.name.split_once('/').ok_or_else(|| {
            path.invalid("this entry does not name its CVLAN; write CVLAN/NAME, such as office/wiki.example.com")
        })?;
        let cvlan = &planner.require_cvlan_state(*path, cvlan)?.record;
        let name = match kind {
            NameKind::Record => DnsName::parse_record(name, planner.tenant(), cvlan),
            NameKind::Domain => DnsName::parse_domain(name, planner.tenant(), cvlan),
        };
        Ok((cvlan.id, name.map_err(|rejection| path.locate(rejection))?))
    }
}

/// The document's records and domains that exist. `plan_names` reports the invalid entries.
pub(super) fn listed_names(
    planner: &Planner,
    settings: &v1::Settings,
) -> BTreeMap<EntryId, NameId> {
    let existing = Existing::of(planner);
    let find = |entry: Entry<'_>| {
        let (cvlan, name) = existing.identify(planner, &entry).ok()?;
        let id = (entry.path.section.kind(), entry.path.name.to_owned());
        Some((id, planner.tenant().names.find(cvlan, entry.kind, &name)?.id))
    };
    entries(settings).filter_map(find).collect()
}

pub(super) fn prune_names(
    planner: &mut Planner,
    settings: &v1::Settings,
    sections: &BTreeSet<Section>,
) -> Result<(), Rejection> {
    let listed = BTreeSet::from_iter(listed_names(planner, settings).into_values());
    for ((section, key), entry) in &Existing::of(planner).0 {
        if sections.contains(section) && !listed.contains(&entry.id) {
            let delete = NameCommand::Delete { tenant: entry.tenant, id: entry.id };
            planner.run(section.entry(key), Command::Name(delete))?;
        }
    }
    Ok(())
}

pub(super) fn plan_names(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    let (existing, mut keys) = (Existing::of(planner), BTreeMap::new());
    for entry in entries(settings) {
        let (cvlan, name) = existing.identify(planner, &entry)?;
        let path = entry.path;
        if let Some(other) = keys.insert((path.section, cvlan, name.stored()), path.name) {
            return Err(path.invalid(format!(
                "the file also lists this DNS name as {other}; remove one of the entries"
            )));
        }
        plan_entry(planner, &entry, cvlan, name.clone())?;
        let short = name.short(&planner.require_cvlan_state(path, cvlan_of(path))?.record);
        let id = (path.section.kind(), path.name.to_owned());
        planner.exported_dns_keys.insert(id, format!("{}/{short}", cvlan_of(path)));
        if entry.kind == NameKind::Record {
            let record = Setting::dns_name(ResourceKind::Name.as_str(), cvlan, &name.stored());
            let targets = entry.values.clone().into_iter().flat_map(Vec::<String>::from);
            let mut nodes = targets.filter_map(|it| target_node_name(path, &it).ok());
            // A record that awaits all its targets is skipped, which does not agree with its deletion.
            let is_complete = entry.values.is_some()
                && planner.tenant().names.find(cvlan, entry.kind, &name).is_some()
                && !nodes.any(|it| planner.may_be_former_name(&it));
            planner.listed_records.insert(record, is_complete);
        }
    }
    Ok(())
}

fn plan_entry(
    planner: &mut Planner,
    entry: &Entry<'_>,
    cvlan: CvlanId,
    name: DnsName,
) -> Result<(), Rejection> {
    let path = entry.path;
    let current = planner.tenant().names.find(cvlan, entry.kind, &name).cloned();
    let current = current.as_deref();
    let values_path = path.field(if entry.kind == NameKind::Record { "to" } else { "servers" });
    if current.is_none() && entry.kind == NameKind::Record {
        check_not_awaited(planner, path, &name)?;
    }
    let data = match (entry.values.clone().map(Vec::from), current) {
        (None, Some(current)) => current.data.clone(),
        (None, None) => {
            return Err(path.invalid(format!("a new entry needs `{}`", values_path.field)));
        }
        (Some(servers), _) if entry.kind == NameKind::Domain => {
            parse_servers(&servers).map_err(|rejection| values_path.locate(rejection))?
        }
        (Some(targets), _) => match resolve_targets(planner, values_path, &targets, current)? {
            Some(data) => data,
            None => {
                planner.skipped.insert((path.section.kind(), path.name.to_owned()));
                return Ok(());
            }
        },
    };
    let kept = || current.map(|it| it.description.to_string());
    let description = entry.description.clone().or_else(kept).unwrap_or_default();
    if current.is_some_and(|it| it.data == data && *it.description == *description) {
        return Ok(());
    }
    let id = current.map_or_else(|| NameId(planner.new_id()), |it| it.id);
    let set = NameCommand::Set { tenant: planner.tenant_id, id, cvlan, name, data, description };
    planner.scratch.run(Command::Name(set)).map_err(|rejection| {
        match rejection.location.as_ref().map(|location| location.field.as_str()) {
            Some("to" | "servers") => values_path,
            Some("description") => path.field("description"),
            _ => path,
        }
        .locate(rejection)
    })
}

/// Rejects a record with the name of a listed machine, which would otherwise enrol under another name.
fn check_not_awaited(planner: &Planner, path: Path<'_>, name: &DnsName) -> Result<(), Rejection> {
    let machine = format!("{}/{}", cvlan_of(path), name.stored());
    if !planner.absent_machines.contains(&machine) {
        return Ok(());
    }
    let detail = format!(
        "machine {machine} gets this name when it enrols; rename the machine or the record"
    );
    Err(path.locate(Rejection::conflict("dns_name_taken", detail)))
}

fn cvlan_of(path: Path<'_>) -> &str {
    path.name.split_once('/').map_or("", |(cvlan, _)| cvlan)
}

/// Returns `None` if every target has yet to enrol. The record is skipped then, so that its name keeps resolving as before.
fn resolve_targets(
    planner: &mut Planner,
    path: Path<'_>,
    targets: &[String],
    current: Option<&NameEntry>,
) -> Result<Option<NameData>, Rejection> {
    let (mut nodes, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    for target in targets {
        if let Ok(address) = target.parse::<IpAddr>() {
            addresses.insert(address.to_canonical());
            continue;
        }
        let name = target_node_name(path, target)?;
        match planner.resolve_node(path, &name)? {
            Some(node) => nodes.extend([node.id]),
            None => planner.note(
                path,
                "node_not_found",
                format!(
                    "{name} does not exist or is skipped by this plan, so it is left out of the \
                     record; resolve that, and apply again"
                ),
            ),
        }
    }
    if !targets.is_empty() && nodes.is_empty() && addresses.is_empty() {
        return Ok(None);
    }
    let (tenant, addresses) = (planner.tenant(), Vec::from_iter(addresses));
    if let Some(NameEntry { data, .. }) = current {
        let old = data.nodes();
        // An export omits ephemeral and deleted targets, so their absence alone changes nothing.
        let is_listed = |id: &&_| nodes.contains(*id) || !tenant.ephemeral_nodes.contains(*id);
        let existing = old.iter().filter(|id| tenant.nodes.contains_key(*id)).filter(is_listed);
        if existing.eq(&nodes) && data.addresses() == addresses {
            return Ok(Some(data.clone()));
        }
    }
    Ok(Some(NameData::Record { nodes: Vec::from_iter(nodes), addresses }))
}

/// Turns `NAME` or `CVLAN/NAME` into `CVLAN/NAME`.
fn target_node_name(path: Path<'_>, target: &str) -> Result<String, Rejection> {
    let own = cvlan_of(path);
    let (cvlan, name) = target.split_once('/').unwrap_or((own, target));
    if cvlan == own && !name.contains(['.', ':']) {
        return Ok(format!("{cvlan}/{name}"));
    }
    let detail = format!("{target:?} is neither an IP address nor the name of a node in {own}");
    Err(path.locate(Rejection::invalid("dns_target_invalid", detail)))
}
