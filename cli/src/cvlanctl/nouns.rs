//! The registry of nouns, one per line.

use crate::commands::cluster::member;
use crate::commands::{
    api_key, cvlan, dns, group, node, provider, route, site, tenant, token, user, vrouter, webhook,
};
use crate::output::print::Noun;

/// Resource types that have names, events and a history.
pub const NOUNS: [&Noun; 15] = [
    &tenant::NOUN,
    &cvlan::NOUN,
    &node::NOUN,
    &token::NOUN,
    &user::NOUN,
    &api_key::NOUN,
    &provider::NOUN,
    &member::NOUN,
    &group::NOUN,
    &vrouter::NOUN,
    &route::NOUN,
    &site::NOUN,
    &dns::name::NOUN,
    &dns::domain::NOUN,
    &webhook::NOUN,
];
