//! Shows `node:db (deleted)` in tables of rules and tests, where the policy has the id of a deleted
//! resource. JSON and YAML keep the id, so that `policy apply` accepts them.

use crate::api::parsed::{Parsed, parse};
use crate::commands::policy::request::PolicyClient;
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_operations::PolicyDeletedNameList;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

impl PolicyClient<'_> {
    /// Returns the message of a response, with all its selectors rewritten.
    pub async fn annotate<M: DeserializeOwned>(
        &mut self,
        response: &Parsed<M>,
    ) -> Result<M, Failure> {
        let mut json = response.json.clone();
        match self.client.fetch(PolicyDeletedNameList { t: self.t }).await {
            Ok(list) => {
                let names =
                    list.message.items.into_iter().map(|it| (it.selector, it.last_selector));
                rewrite(&mut json, &names.collect());
            }
            // The controller predates this API endpoint.
            Err(failure) if failure.code == "route_not_found" => {}
            // The rules matter more than the names.
            Err(failure) => print_message(&format!(
                "warning: deleted resources are shown by id, because their names could not be \
                 read: {}",
                failure.detail
            )),
        }
        parse(&json)
    }
}

fn rewrite(value: &mut Value, names: &BTreeMap<String, String>) {
    match value {
        Value::String(text) => {
            let separators = ['+', ',', ' '];
            let terms = text.split_inclusive(separators).map(|part| {
                let (term, separator) = part.split_at(part.trim_end_matches(separators).len());
                names
                    .get(term)
                    .map_or_else(|| part.to_owned(), |name| format!("{name} (deleted){separator}"))
            });
            *text = terms.collect();
        }
        Value::Array(items) => items.iter_mut().for_each(|item| rewrite(item, names)),
        Value::Object(fields) => fields.values_mut().for_each(|field| rewrite(field, names)),
        _ => {}
    }
}
