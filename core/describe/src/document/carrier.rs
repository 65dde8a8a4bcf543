//! Carries a setting through an older cvlanctl, as an entry of a section that it knows.
//!
//! A cvlanctl refuses an unknown field and drops comments, but passes on any name. The names here are invalid for their
//! sections. They never collide with a resource, and an older controller refuses the file instead of losing the setting.

use crate::document::path::Section;
use cvlan_core::rejection::Rejection;
use cvlan_core::state::{Approval, TenantState};
use cvlan_proto::v1;

/// Begins the name of an entry of `autoApprovers` in `tagOwners`. cvlanctl 0.3 knows only the latter.
pub const APPROVERS_PREFIX: &str = "autoApprovers/";
/// An entry without approvers. It keeps the section managed after the last real entry is deleted.
const OTHERS: &str = "others";
/// Part of an entry of `cvlans` for cvlanctl 0.2: `office needs approval of all`.
const NEEDS_APPROVAL: &str = " needs approval of ";

/// Begins the name of a disabled rule for cvlanctl 0.4 and older. Their files then keep it disabled in any tenant.
const DISABLED_PREFIX: &str = "disabled/";

/// Also omits the descriptions, which a request without them leaves unchanged.
pub fn pack_rules(rules: &mut [v1::PolicyRule], ssh: &mut Option<v1::PolicySshRules>) {
    let rules = rules.iter_mut().map(|it| (&mut it.name, &mut it.disabled, &mut it.description));
    let ssh = ssh.iter_mut().flat_map(|section| &mut section.items);
    let ssh = ssh.map(|it| (&mut it.name, &mut it.disabled, &mut it.description));
    for (name, disabled, description) in rules.chain(ssh) {
        *description = None;
        if disabled.take() == Some(true) {
            name.insert_str(0, DISABLED_PREFIX);
        }
    }
}

/// Replaces the carriers of a policy with their settings.
pub fn unpack_policy(policy: &mut v1::PolicySetRequest) -> Result<(), Rejection> {
    let rules = policy.rules.iter_mut().map(|it| (&mut it.name, &mut it.disabled));
    let ssh = policy.ssh.iter_mut().flat_map(|section| &mut section.items);
    for (name, disabled) in rules.chain(ssh.map(|it| (&mut it.name, &mut it.disabled))) {
        if name.starts_with(DISABLED_PREFIX) {
            name.replace_range(..DISABLED_PREFIX.len(), "");
            *disabled = disabled.or(Some(true));
        }
    }
    unpack_approvers(policy)
}

pub fn pack_approvers(policy: &mut v1::PolicySetRequest) {
    let Some(section) = policy.auto_approvers.take() else { return };
    let others = v1::PolicyAutoApprover { name: OTHERS.to_owned(), approvers: Vec::new() };
    let carriers = section.items.into_iter().chain([others]).map(|it| v1::PolicyTagOwner {
        name: format!("{APPROVERS_PREFIX}{}", it.name),
        owners: it.approvers,
    });
    policy.tag_owners.get_or_insert_default().items.extend(carriers);
}

pub fn unpack_approvers(policy: &mut v1::PolicySetRequest) -> Result<(), Rejection> {
    let Some(tags) = &mut policy.tag_owners else { return Ok(()) };
    let has_section = policy.auto_approvers.is_some();
    for carrier in tags.items.extract_if(.., |it| it.name.starts_with(APPROVERS_PREFIX)) {
        if has_section {
            let detail = format!(
                "the policy lists route approvers in two places: in the section autoApprovers, \
                 and as {} in tagOwners; list all approvers in one of them",
                carrier.name
            );
            return Err(Rejection::invalid("policy_invalid", detail));
        }
        let section = policy.auto_approvers.get_or_insert_default();
        let name = carrier.name.replacen(APPROVERS_PREFIX, "", 1);
        if name != OTHERS || !carrier.owners.is_empty() {
            section.items.push(v1::PolicyAutoApprover { name, approvers: carrier.owners });
        }
    }
    Ok(())
}

pub fn pack_approval(settings: &mut v1::Settings) {
    let carriers = settings.cvlans.iter_mut().filter_map(|(name, cvlan)| {
        let approval = cvlan.approval.take().filter(|it| it != Approval::Off.as_str())?;
        Some((format!("{name}{NEEDS_APPROVAL}{approval}"), v1::CvlanSettings::default()))
    });
    let carriers = Vec::from_iter(carriers);
    settings.cvlans.extend(carriers);
}

/// Replaces all carriers with their settings. A carried approval is a minimum, because the files of 0.2 never lowered it.
pub fn unpack(settings: &mut v1::Settings, tenant: &TenantState) -> Result<(), Rejection> {
    for key in Vec::from_iter(settings.cvlans.keys().cloned()) {
        let Some((name, minimum)) = key.split_once(NEEDS_APPROVAL) else { continue };
        let path = Section::Cvlans.entry(&key);
        let minimum = Approval::of(minimum).ok_or_else(|| {
            path.invalid(
                "this entry sets a CVLAN's approval, so its name must end in `users` or `all`",
            )
        })?;
        settings.cvlans.remove(&key);
        let cvlan = settings.cvlans.get_mut(name).ok_or_else(|| {
            path.invalid(format!(
                "this entry sets the approval of CVLAN {name}, which the file does not list; if \
                 you renamed or removed that CVLAN, rename or delete this entry too"
            ))
        })?;

        let existing = tenant.cvlans.values().map(|it| &it.record);
        let existing = existing.filter(|it| [name, cvlan.was()].contains(&&*it.name));
        let approval = existing.map(|it| it.approval).fold(minimum, Approval::max);
        cvlan.approval.get_or_insert_with(|| approval.as_str().to_owned());
    }
    settings.policy.as_mut().map_or(Ok(()), unpack_policy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::{Documents as _, office, request};
    use cvlan_core::testing::tenant;
    use serde_json::{Value, from_value, json};

    // Stored files have these names, so the tests do not use the constants.
    #[test]
    fn carried_approvers_replace_the_section() {
        let exit = json!({"name": "autoApprovers/exit-node", "owners": ["tag:a"]});
        let others = json!({"name": "autoApprovers/others"});
        let tag = json!({"name": "db", "owners": ["any"]});
        let policy = |tags: Value, approvers: Value| -> v1::PolicySetRequest {
            from_value(json!({"tagOwners": {"items": tags}, "autoApprovers": approvers})).unwrap()
        };
        for (tags, approvers) in [
            (json!([tag]), Value::Null),
            (json!([tag, others]), json!({})),
            (
                json!([tag, exit, others]),
                json!({"items": [{"name": "exit-node", "approvers": ["tag:a"]}]}),
            ),
        ] {
            let plain = policy(json!([tag]), approvers);
            let mut carried = plain.clone();
            pack_approvers(&mut carried);
            assert_eq!(carried, policy(tags, Value::Null));
            unpack_approvers(&mut carried).unwrap();
            assert_eq!(carried, plain);
        }
        let both = unpack_approvers(&mut policy(json!([exit]), json!({})));
        assert_eq!(both.unwrap_err().code, "policy_invalid");
    }

    #[test]
    fn a_carried_approval_is_a_minimum() {
        let mut world = office();
        world.apply_document(&request(json!({"cvlans": {"net": {"approval": "all"}}}), &[]));
        for (cvlans, wanted) in [
            (json!({"lab": {}, "lab needs approval of users": {}}), Ok("users")),
            (json!({"net": {}, "net needs approval of users": {}}), Ok("all")),
            (json!({"lab": {"was": "net"}, "lab needs approval of users": {}}), Ok("all")),
            (json!({"lab": {}, "net needs approval of all": {}}), Err("settings_invalid")),
            (json!({"lab": {}, "lab needs approval of al": {}}), Err("settings_invalid")),
        ] {
            let mut settings: v1::Settings = from_value(json!({"cvlans": cvlans})).unwrap();
            let result =
                unpack(&mut settings, &world.state.tenants[&tenant(1)]).map_err(|it| it.code);
            let approvals = Vec::from_iter(settings.cvlans.values().map(|it| it.approval()));
            assert_eq!(result.map(|()| approvals), wanted.map(|it| vec![it]), "{cvlans}");
        }
    }
}
