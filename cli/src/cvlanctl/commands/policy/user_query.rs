//! Prints `policy who --by user`.

use crate::api::parsed::Parsed;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::noun::{Noun, columns};
use clap::ValueEnum;
use cvlan_proto::v1::{PolicyReachList, PolicyUserReach};

/// What one row of `policy who` stands for.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Rows {
    Node,
    User,
}

pub const USER: Noun<PolicyUserReach> = Noun {
    plural: "users",
    key: |user| user.name.clone(),
    columns: columns! { |user|
        "user": user.name,
        "display-name": user.display_name,
        "open": user.open,
        "machines": describe_machines(user),
        "id" wide: user.id,
    },
};

fn describe_machines(user: &PolicyUserReach) -> String {
    match user.machines.as_slice() {
        [] => "(a new one)".to_owned(),
        machines => machines.join(", "),
    }
}

/// An older controller ignores the parameter, and lists only machines.
pub fn check_response(found: &PolicyReachList) -> Result<(), Failure> {
    if found.users.is_some() {
        return Ok(());
    }
    let failure = Failure::new("feature_level", "the controller is too old to answer by user");
    Err(failure.hint("omit --by, or upgrade all controllers of the cluster"))
}

pub fn print_users(global: &Global, found: &Parsed<PolicyReachList>) -> Result<(), Failure> {
    let users = found.users.iter().flat_map(|it| &it.items).cloned();
    USER.list(global, super::output::table_rows(users))
}
