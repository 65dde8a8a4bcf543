//! `cvlanctl policy show --usage`: each rule's last use.

use crate::api::path::Query;
use crate::clock::time_or_age;
use crate::commands::flows::{other_warnings, recorded_since};
use crate::commands::policy::request::PolicyClient;
use crate::failure::Failure;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, document, print_message};
use clap::Args;
use cvlan_operations::{Operation, PolicyUsageGet};
use cvlan_proto::v1::RuleUsage;

/// The flow logs that a command reads.
#[derive(Args)]
pub struct Period {
    /// Read the flow logs from this age (7d) or time in UTC (tuesday, "2026-01-31 09:15") [default: 30d]
    #[arg(long, value_name = "TIME", value_parser = time_or_age)]
    since: Option<String>,
    /// Read them up to this age or time [default: now]
    #[arg(long, value_name = "TIME", value_parser = time_or_age)]
    until: Option<String>,
}

impl Period {
    pub fn limit<O: Operation>(
        &self,
        operation: O,
    ) -> impl Operation<Request = O::Request, Response = O::Response> {
        operation.query("since", self.since.as_deref()).query("until", self.until.as_deref())
    }
}

const USAGE: Noun<RuleUsage> = Noun {
    plural: "rules",
    key: |usage| usage.rule.clone(),
    columns: columns! { |usage|
        "name": usage.rule,
        "usage": if usage.too_early() { "unknown" } else { usage.state.as_str() }.to_owned(),
        "last": usage.last_used_at,
        "connections": usage.connections,
        "conversations" wide: usage.conversations,
        "detail": usage.detail,
    },
};

impl PolicyClient<'_> {
    pub async fn show_usage(&mut self, period: &Period) -> Result<Vec<String>, Failure> {
        USAGE.selected_columns(self.global)?;
        let usage = self.client.fetch(period.limit(PolicyUsageGet { t: self.t })).await?;
        match self.global.output {
            Format::Json | Format::Yaml => document(self.global.output, &usage.json)?,
            _ => USAGE.list(self.global, usage.each(&usage.rules, "rules"))?,
        }
        if let Some(start) = usage.coverage.as_ref().and_then(recorded_since) {
            print_message(&start);
        }
        Ok(usage.coverage.iter().flat_map(other_warnings).cloned().collect())
    }
}
