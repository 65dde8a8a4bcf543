//! `cvlanctl name …` and `cvlanctl domain …`: the steps that custom records and split DNS domains share.

pub mod domain;
pub mod name;
pub mod zone;

use crate::Global;
use crate::api::client::{Client, LIST_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::api::resource::{Resource, operation};
use crate::commands::cvlan;
use crate::complete::{cvlans, targets};
use crate::failure::Failure;
use crate::output::print::print_message;
use clap::Args;
use cvlan_operations::{Operation, Routed};
use std::marker::PhantomData;

/// Identifies one record or domain.
#[derive(Args)]
pub struct Selector {
    /// The DNS name, in its short or fully qualified form, or its id
    #[arg(value_name = "NAME", add = targets())]
    target: String,
    /// The CVLAN to look in; needed only if the name exists in several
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

/// A record or a domain.
trait Entry: Resource {
    type Create: Routed<Response = Self>;
    type Update: Routed<Response = Self>;
    type Delete: Routed<Request = (), Response = ()>;

    fn cvlan(&self) -> &str;
    fn warnings(&self) -> &[String];
}

/// A tenant's records, or its domains.
struct Collection<'a, E> {
    global: &'a Global,
    client: Client,
    tenant: String,
    entry: PhantomData<E>,
}

impl<'a, E: Entry> Collection<'a, E> {
    async fn open(global: &'a Global) -> Result<Self, Failure> {
        // Validate the column selection before making any change.
        E::NOUN.selected_columns(global)?;
        let mut client = Client::open(global)?;
        let tenant = client.select_tenant(global).await?;
        Ok(Self { global, client, tenant, entry: PhantomData })
    }

    async fn fetch(
        &mut self,
        cvlan: Option<String>,
        parameter: &'static str,
        value: &str,
    ) -> Result<Vec<Parsed<E>>, Failure> {
        let cvlan = cvlan::id(&mut self.client, &self.tenant, cvlan).await?;
        let list = operation::<E::List>(Some(&self.tenant), "").query(parameter, value);
        self.client.list(list.query("cvlan", cvlan.as_deref()), LIST_MAX).await
    }

    /// Uses the list, because the domain `.` cannot be a path segment.
    async fn find(&mut self, Selector { target, cvlan }: Selector) -> Result<Parsed<E>, Failure> {
        let mut found = self.fetch(cvlan, "name", &target).await?;
        if found.len() > 1 {
            let cvlans: Vec<_> = found.iter().map(|item| item.cvlan()).collect();
            let detail = format!("{target:?} exists in several CVLANs: {}", cvlans.join(", "));
            return Err(Failure::new("name_ambiguous", detail).hint("select one with --cvlan"));
        }
        if let Some(item) = found.pop() {
            return Ok(item);
        }
        let failure = Failure::new(&format!("{}_not_found", E::KIND.code()), "");
        let tenant = Some(self.tenant.as_str());
        Err(E::KIND.unknown_name_error(&mut self.client, tenant, &target, failure).await)
    }

    /// `request` receives the CVLAN's id.
    async fn add(
        &mut self,
        cvlan: Option<String>,
        request: impl FnOnce(String) -> <E::Create as Operation>::Request,
    ) -> Result<Parsed<E>, Failure> {
        let cvlan = cvlan::select(&mut self.client, &self.tenant, cvlan.as_deref()).await?;
        let create = operation::<E::Create>(Some(&self.tenant), "");
        let added = self.client.call(create, &request(cvlan.id())).await?;
        self.print_written(&added)?;
        Ok(added)
    }

    async fn list(&mut self, ListFilter { q, cvlan }: ListFilter) -> Result<(), Failure> {
        E::NOUN.list(self.global, self.fetch(cvlan, "q", &q.unwrap_or_default()).await?)
    }

    async fn get(&mut self, selector: Selector) -> Result<(), Failure> {
        E::NOUN.print_details(self.global, &self.find(selector).await?)
    }

    async fn update(
        &mut self,
        selector: Selector,
        request: &<E::Update as Operation>::Request,
    ) -> Result<(), Failure> {
        let id = self.find(selector).await?.id();
        let update = operation::<E::Update>(Some(&self.tenant), &id);
        let updated = self.client.call(update, request).await?;
        self.print_written(&updated)
    }

    async fn delete(&mut self, selector: Selector, yes: bool) -> Result<(), Failure> {
        let item = self.find(selector).await?;
        let subject = format!("{} {} in {}", E::NAME, E::NOUN.name_of(&item), item.cvlan());
        item.delete::<E::Delete>(&mut self.client, &*self.tenant, &subject, yes).await
    }

    fn print_written(&self, item: &Parsed<E>) -> Result<(), Failure> {
        for warning in item.warnings() {
            print_message(&format!("warning: {warning}"));
        }
        E::NOUN.row(self.global, item)
    }
}
