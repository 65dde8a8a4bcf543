//! Automatic approvers: the machines and apps whose advertised routes need no administrator.

use crate::policy::auto_approver_map::{AutoApprovers, EXIT_NODE};
use crate::policy::invalid::{FieldError, invalid};
use crate::policy::rule::Policy;
use crate::policy::selector::{Selector, Term};
use crate::policy::subject::Subject;
use crate::policy::subnet::parse_prefix;
use crate::rejection::Rejection;
use cvlan_proto::v1;
use ipnet::IpNet;

/// Maximum number of entries per tenant.
const ENTRIES_MAX: usize = 1_000;
/// Maximum number of selectors in one entry.
const APPROVERS_MAX: usize = 100;

impl Policy {
    /// The name of an entry that lets this node advertise the prefix.
    pub(crate) fn approving_entry(&self, node: &Subject<'_>, prefix: IpNet) -> Option<&str> {
        let covers = |name: &str| match prefix.prefix_len() {
            0 => name == EXIT_NODE,
            _ => name.parse().is_ok_and(|covering: IpNet| covering.contains(&prefix)),
        };
        let mut entries = self.auto_approvers.iter().filter(|(name, _)| covers(name));
        let found = entries.find(|(_, all)| all.iter().any(|it| node.is_selected(self, it, false)));
        found.map(|(name, _)| name.as_str())
    }
}

/// Validates the section of a request, and resolves its names.
pub(super) fn parse_auto_approvers(
    section: &v1::PolicyAutoApprovers,
    resolve: impl Fn(&str) -> Result<Selector, String>,
) -> Result<AutoApprovers, Rejection> {
    let count = section.items.len();
    if count > ENTRIES_MAX {
        return Err(invalid(format!(
            "autoApprovers has {count} entries; the maximum is {ENTRIES_MAX}"
        )));
    }

    let mut all = AutoApprovers::new();
    for v1::PolicyAutoApprover { name, approvers } in &section.items {
        let error =
            |field, message: String| FieldError::new(field, message).named("approval", name);
        let key = parse_name(name).map_err(|text| error("name", text))?;
        if approvers.len() > APPROVERS_MAX {
            let message =
                format!("it has more than {APPROVERS_MAX} approvers; use a group or a tag");
            return Err(error("approvers", message));
        }
        let selectors = approvers.iter().map(|text| check_approver(resolve(text)?, text));
        let selectors =
            selectors.collect::<Result<_, _>>().map_err(|text| error("approvers", text))?;
        if all.insert(key, selectors).is_some() {
            return Err(error(
                "name",
                "autoApprovers lists it twice; merge the entries".to_owned(),
            ));
        }
    }
    all.retain(|_, approvers| !approvers.is_empty());
    Ok(all)
}

fn parse_name(name: &str) -> Result<String, String> {
    match parse_prefix(name).transpose()? {
        None if name == EXIT_NODE => Ok(name.to_owned()),
        None => Err(format!("expected a prefix such as 192.168.0.0/16, or {EXIT_NODE}")),
        Some(prefix) if prefix.prefix_len() == 0 => Err(format!(
            "autoApprovers does not accept a /0 prefix; write {EXIT_NODE} for exit nodes, or \
             a narrower prefix for subnets"
        )),
        Some(prefix) => Ok(prefix.to_string()),
    }
}

/// A machine chooses its name, and `any` would let every machine take over a subnet.
fn check_approver(selector: Selector, text: &str) -> Result<Selector, String> {
    let is_supported = |term: &Term| {
        matches!(
            term,
            Term::Tag(_) | Term::Group(_) | Term::User(_) | Term::Personal | Term::Cvlan(_)
        )
    };
    if selector.0.iter().all(is_supported) {
        return Ok(selector);
    }
    Err(format!(
        "{text:?} cannot approve a route; use tag:NAME, group:NAME, user:NAME, is:personal or cvlan:NAME"
    ))
}
