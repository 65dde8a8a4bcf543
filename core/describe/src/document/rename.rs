//! Renames the resources that have `was`. A second plan of the same document renames nothing.

use crate::document::export::seen_of_node;
use crate::document::nodes::names_owner;
use crate::document::path::{Section, split_node_name};
use crate::document::planner::{GATEWAY_NODE, NEW_GATEWAY, Planner};
use crate::document::renamed::renamed_to;
use cvlan_core::Command;
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::group::GroupCommand;
use cvlan_core::node::NodeCommand;
use cvlan_core::rejection::Rejection;
use cvlan_core::state::Reached;
use cvlan_proto::v1;
use std::collections::BTreeMap;

/// The old name of each entry with `was`, by its new name.
type Renames<'d> = BTreeMap<&'d str, String>;

pub(super) fn rename_cvlans(
    planner: &mut Planner,
    settings: &v1::Settings,
) -> Result<(), Rejection> {
    let cvlans = &settings.cvlans;
    let renames = cvlans.iter().filter_map(|(name, it)| Some((name.as_str(), it.was.clone()?)));
    let renames = with_undone_renames(planner, Section::Cvlans, cvlans, renames.collect());
    rename_section(planner, Section::Cvlans, renames, |name| cvlans.contains_key(name))
}

pub(super) fn rename_nodes_and_groups(
    planner: &mut Planner,
    settings: &v1::Settings,
) -> Result<(), Rejection> {
    let v1::Settings { nodes, groups, .. } = settings;
    let mut renames = with_undone_renames(planner, Section::Nodes, nodes, node_renames(settings)?);
    // `was` must not give a server's name to a node that chose the old one.
    renames.retain(|new, old| {
        if let Some(cvlan) = old.strip_suffix(NEW_GATEWAY) {
            *old = format!("{cvlan}{GATEWAY_NODE}");
            return planner.any_node_named(old).is_some_and(|it| it.reached == Reached::AsGateway);
        }
        let Some((node, wanted)) = planner.any_node_named(old).zip(nodes.get(*new)) else {
            return true;
        };
        let is_seen = wanted.seen.is_some() && wanted.seen == seen_of_node(planner.tenant(), node);
        // The plan fails for the owner afterwards.
        let is_outdated = node.owner.is_some()
            && !node.is_ephemeral()
            && planner.any_node_named(new).is_none()
            && !nodes.contains_key(old.as_str());
        planner.mismatch(node).is_none()
            || is_seen
            || is_outdated
            || names_owner(planner, node, wanted.owner())
    });
    rename_section(planner, Section::Nodes, renames, |name| nodes.contains_key(name))?;
    let renames = groups.iter().filter_map(|(name, it)| Some((name.as_str(), it.was.clone()?)));
    let renames = with_undone_renames(planner, Section::Groups, groups, renames.collect());
    rename_section(planner, Section::Groups, renames, |name| groups.contains_key(name))
}

/// An entry still means its resource after a command has renamed that. The plan renames it back, which
/// counts as drift.
fn with_undone_renames<'d, E>(
    planner: &Planner,
    section: Section,
    entries: &'d BTreeMap<String, E>,
    mut renames: Renames<'d>,
) -> Renames<'d> {
    let is_missing = |name: &&String| !exists(planner, section, name);
    for name in entries.keys().filter(is_missing) {
        let was = renames.get(name.as_str());
        let first = [name].into_iter().chain(was).find_map(|it| renamed_to(planner, section, it));
        // Its present name may be another entry's, whose resource was renamed too.
        let mut chain = Vec::from_iter(first.map(|current| (name.as_str(), current)));
        while let Some((listed, _)) = chain.last().and_then(|(_, it)| entries.get_key_value(it)) {
            match renamed_to(planner, section, listed).filter(|_| chain.len() < entries.len()) {
                Some(current) => chain.push((listed, current)),
                None => chain.clear(),
            }
        }
        renames.extend(chain);
    }
    renames
}

fn exists(planner: &Planner, section: Section, name: &str) -> bool {
    command(planner, section, name, name).is_some()
}

/// A node's `was` is `NAME` or `CVLAN/NAME`, with either name of its own CVLAN.
fn node_renames(settings: &v1::Settings) -> Result<Renames<'_>, Rejection> {
    let mut renames = Renames::new();
    for (name, node) in &settings.nodes {
        let Some(was) = &node.was else { continue };
        let path = Section::Nodes.entry(name);
        let (cvlan, _) = split_node_name(name).map_err(|rejection| path.locate(rejection))?;
        let (old_cvlan, old_name) = was.split_once('/').unwrap_or((cvlan, was));
        let cvlan_was = settings.cvlans.get(cvlan).and_then(|cvlan| cvlan.was.as_deref());
        if old_cvlan != cvlan && Some(old_cvlan) != cvlan_was {
            let detail = "a node cannot move to another CVLAN; delete it from its current CVLAN, and \
                 remove `was`";
            return Err(path.field("was").invalid(detail));
        }
        renames.insert(name, format!("{cvlan}/{old_name}"));
    }
    Ok(renames)
}

fn rename_section(
    planner: &mut Planner,
    section: Section,
    mut renames: Renames<'_>,
    is_listed: impl Fn(&str) -> bool,
) -> Result<(), Rejection> {
    renames.retain(|new, old| new != old);
    check_unambiguous(section, &renames)?;
    // A chain starts at a free name, and each rename releases the name for the next.
    let free: Vec<&str> =
        renames.keys().copied().filter(|new| !exists(planner, section, new)).collect();
    for first in free {
        let mut next = renames.remove_entry(first);
        while let Some((new, old)) = next {
            let Some(command) = command(planner, section, &old, new) else { break };
            planner.run(section.entry(new), command)?;
            next = renames.remove_entry(old.as_str());
        }
    }
    // A listed old name is a resource of its own, which an earlier apply created or renamed.
    match renames.iter().find(|(_, old)| !is_listed(old) && exists(planner, section, old)) {
        Some((new, old)) => Err(section
            .entry(new)
            .field("was")
            .invalid(format!("both {old} and {new} exist; delete {new} first, or remove `was`"))),
        None => Ok(()),
    }
}

/// Rejects two entries with the same old name, and a swap, which every apply would repeat.
fn check_unambiguous(section: Section, renames: &Renames<'_>) -> Result<(), Rejection> {
    let mut new_names = BTreeMap::new();
    for (new, old) in renames {
        if let Some(other) = new_names.insert(old.as_str(), *new) {
            let detail =
                format!("{other} also has `was` set to {old}; remove `was` from one of them");
            return Err(section.entry(new).field("was").invalid(detail));
        }
    }
    // Remove the chains. Only cycles remain.
    for end in renames.values().filter(|old| !renames.contains_key(old.as_str())) {
        let mut name = end.as_str();
        while let Some(new) = new_names.remove(name) {
            name = new;
        }
    }
    match new_names.first_key_value() {
        Some((old, new)) => Err(section.entry(new).field("was").invalid(format!(
            "{old} and {new} exchange names, which every apply would repeat; rename one of them \
             to a temporary name first"
        ))),
        None => Ok(()),
    }
}

/// The command that renames a resource; `None` if no resource has the old name.
fn command(planner: &Planner, section: Section, old: &str, new: &str) -> Option<Command> {
    let tenant = planner.tenant_id;
    let name = Some(new.to_owned());
    match section {
        Section::Cvlans => {
            let id = planner.cvlan_named(old)?.record.id;
            Some(Command::Cvlan(CvlanCommand::Update { tenant, id, name }))
        }
        Section::Nodes => {
            let (id, name) = (planner.any_node_named(old)?.id, new.split_once('/')?.1.to_owned());
            Some(Command::Node(NodeCommand::Update { tenant, id, name: Some(name), status: None }))
        }
        Section::Groups => {
            let id = planner.tenant().groups.values().find(|group| *group.name == *old)?.id;
            let request = v1::GroupUpdateRequest { name, ..Default::default() };
            Some(Command::Group(GroupCommand::Update { tenant, id, request }))
        }
        Section::Gateways
        | Section::Routes
        | Section::Sites
        | Section::Names
        | Section::Domains
        | Section::Servers
        | Section::Users => None,
    }
}
