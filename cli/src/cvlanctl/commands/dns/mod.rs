//! `cvlanctl name …` and `cvlanctl domain …`: the steps that custom records and split DNS domains share.

pub mod domain;
pub mod name;

use crate::Global;
use crate::api::client::{Client, LIST_MAX, encoded, segment};
use crate::api::target::{find_exact, find_only, unknown_name_error};
use crate::commands::cvlan;
use crate::complete::{cvlans, targets};
use crate::failure::Failure;
use crate::output::print::{Names, Noun, print_message, text};
use crate::output::prompt::confirm;
use clap::Args;
use serde_json::{Value, json};

/// Identifies one record or domain.
#[derive(Args)]
pub struct Selector {
    /// The name, as it was added or in full, or the id
    #[arg(value_name = "NAME", add = targets())]
    target: String,
    /// Its CVLAN, if several have this name
    #[arg(long, value_name = "CVLAN", add = cvlans())]
    cvlan: Option<String>,
}

/// The flags of `list`.
#[derive(Args)]
pub struct ListFilter {
    /// Show only items with this text in their name, targets or servers
    #[arg(short, long, value_name = "TEXT")]
    q: Option<String>,
    /// Show only items of this CVLAN
    #[arg(long, value_name = "CVLAN", add = cvlans())]
    cvlan: Option<String>,
}

/// A tenant's records, or its domains.
struct Collection<'a> {
    noun: &'static Noun,
    global: &'a Global,
    client: Client,
    tenant_path: String,
}

impl<'a> Collection<'a> {
    async fn open(noun: &'static Noun, global: &'a Global) -> Result<Self, Failure> {
        // Validate the column selection before making any change.
        noun.selected_columns(global)?;
        let mut client = Client::open(global)?;
        let tenant_path = client.tenant_path(global).await?;
        Ok(Self { noun, global, client, tenant_path })
    }

    fn path(&self) -> String {
        format!("{}/{}", self.tenant_path, self.noun.path)
    }

    fn item_path(&self, item: &Value) -> Result<String, Failure> {
        Ok(format!("{}/{}", self.path(), segment(&text(item, "id"))?))
    }

    /// `parameter` is a query parameter with its value.
    async fn fetch(
        &mut self,
        cvlan: Option<String>,
        parameter: (&str, &str),
    ) -> Result<Vec<Value>, Failure> {
        let cvlan = cvlan::id(&mut self.client, &self.tenant_path, cvlan).await?;
        let in_cvlan = cvlan.map(|id| format!("&cvlan={id}")).unwrap_or_default();
        let path = format!("{}?{}={}{in_cvlan}", self.path(), parameter.0, encoded(parameter.1));
        self.client.list(&path, LIST_MAX).await
    }

    /// Uses the list, because the domain `.` cannot be a path segment.
    async fn find(&mut self, Selector { target, cvlan }: Selector) -> Result<Value, Failure> {
        let mut found = self.fetch(cvlan, ("name", &target)).await?;
        if found.len() > 1 {
            let cvlans: Vec<_> = found.iter().map(|item| text(item, "cvlan")).collect();
            let detail = format!("{target:?} exists in several CVLANs: {}", cvlans.join(", "));
            return Err(Failure::new("name_ambiguous", detail).hint("select one with --cvlan"));
        }
        if let Some(item) = found.pop() {
            return Ok(item);
        }
        let failure = Failure::new(&format!("{}_not_found", self.noun.code()), "");
        let (client, tenant_path) = (&mut self.client, &self.tenant_path);
        Err(unknown_name_error(client, self.noun, tenant_path, &target, failure).await)
    }

    async fn add(&mut self, cvlan: Option<String>, mut body: Value) -> Result<Value, Failure> {
        let (client, tenant_path) = (&mut self.client, &self.tenant_path);
        let cvlan = match cvlan {
            Some(cvlan) => find_exact(client, &cvlan::NOUN, tenant_path, &cvlan).await?,
            None => find_only(client, &cvlan::NOUN, tenant_path, "--cvlan CVLAN").await?,
        };
        if let Value::Object(fields) = &mut body {
            fields.insert("cvlan".to_owned(), json!(text(&cvlan, "id")));
        }
        let added = self.client.post(&self.path(), Some(body)).await?;
        self.print_written(&added)?;
        Ok(added)
    }

    async fn list(&mut self, ListFilter { q, cvlan }: ListFilter) -> Result<(), Failure> {
        let items = self.fetch(cvlan, ("q", &q.unwrap_or_default())).await?;
        self.noun.list(self.global, items, &Names::default())
    }

    async fn get(&mut self, selector: Selector) -> Result<(), Failure> {
        let item = self.find(selector).await?;
        self.noun.print_details(self.global, &item, &Names::default())
    }

    async fn update(&mut self, selector: Selector, body: Value) -> Result<(), Failure> {
        let item = self.find(selector).await?;
        let updated = self.client.patch(&self.item_path(&item)?, body).await?;
        self.print_written(&updated)
    }

    async fn delete(&mut self, selector: Selector, yes: bool) -> Result<(), Failure> {
        let item = self.find(selector).await?;
        let (name, cvlan) = (text(&item, "name"), text(&item, "cvlan"));
        let subject = format!("{} {name} in {cvlan}", self.noun.name);
        confirm(&format!("delete {subject}"), yes)?;
        self.client.delete(&self.item_path(&item)?).await?;
        print_message(&format!("deleted {subject}"));
        Ok(())
    }

    fn print_written(&self, item: &Value) -> Result<(), Failure> {
        let warnings = item.get("warnings").and_then(Value::as_array).into_iter().flatten();
        for warning in warnings.chain(item.get("warning")).filter_map(Value::as_str) {
            print_message(&format!("warning: {warning}"));
        }
        self.noun.row(self.global, item, &Names::default())
    }
}
