//! `cvlanctl policy suggest`: prints the controller's suggestion as a policy file, with its evidence as comments.

use crate::api::parsed::Parsed;
use crate::commands::flows::{other_warnings, recorded_since};
use crate::commands::policy::request::PolicyClient;
use crate::commands::policy::usage::Period;
use crate::commands::policy::yaml;
use crate::failure::Failure;
use crate::output::cell::Cell;
use crate::output::print::{Format, document, lines, sanitize};
use cvlan_core::name::plural;
use cvlan_operations::PolicySuggest;
use cvlan_proto::v1::{PolicySuggestion, RuleUsage};
use serde_json::Value;
use std::collections::BTreeMap;

/// They describe the current policy, and `apply` ignores them.
const STATUS_KEYS: [&str; 4] = ["updatedAt", "enforced", "warnings", "confirmBy"];

impl PolicyClient<'_> {
    pub async fn suggest(&mut self, period: &Period) -> Result<Vec<String>, Failure> {
        let suggestion = self.client.fetch(period.limit(PolicySuggest { t: self.t })).await?;
        let rules = suggestion.policy.iter().flat_map(|policy| &policy.rules);
        match self.global.output {
            Format::Json => document(Format::Json, &suggestion.json)?,
            Format::Name => lines(rules.map(|rule| rule.name.clone()))?,
            Format::Table | Format::Wide | Format::Yaml => lines(file_lines(&suggestion))?,
        }
        Ok(warnings(&suggestion).cloned().collect())
    }
}

fn warnings(suggestion: &PolicySuggestion) -> impl Iterator<Item = &String> {
    suggestion.coverage.iter().flat_map(other_warnings).chain(&suggestion.warnings)
}

fn file_lines(suggestion: &Parsed<PolicySuggestion>) -> Vec<String> {
    let coverage = suggestion.coverage.clone().unwrap_or_default();
    let [since, until] = [coverage.since, coverage.until].map(|time| time.cell());
    let mut lines = vec![comment(&format!("Suggested from the flow logs of {since} to {until}."))];
    lines.extend(recorded_since(&coverage).map(|start| comment(&format!("Traffic was {start}."))));
    lines.extend(warnings(suggestion).map(|warning| comment(&format!("Warning: {warning}"))));

    let mut policy = suggestion.json.get("policy").cloned().unwrap_or_default();
    if let Value::Object(fields) = &mut policy {
        fields.retain(|key, _| !STATUS_KEYS.contains(&key.as_str()));
    }
    let rules = policy.get_mut("rules").and_then(Value::as_array_mut).into_iter().flatten();
    for rule in rules.filter_map(Value::as_object_mut) {
        rule.retain(|_, value| value.as_array().is_none_or(|list| !list.is_empty()));
    }

    let evidence = BTreeMap::from_iter(suggestion.evidence.iter().map(|it| (&*it.rule, it)));
    lines.extend(yaml::commented_lines(&policy, |rule| {
        evidence.get(rule.get("name")?.as_str()?).map(|usage| comment(&evidence_text(usage)))
    }));
    lines
}

fn evidence_text(usage: &RuleUsage) -> String {
    let Some(last) = usage.last_used_at else { return usage.detail.clone() };
    let connections = plural(usage.connections as usize, "connection");
    format!("{}; {connections}, last at {}", usage.detail, last.cell())
}

/// One line, so that no text can add a rule.
fn comment(text: &str) -> String {
    format!("# {}", sanitize(text))
}
