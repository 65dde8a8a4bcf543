//! `cvlanctl webhook …`: the URLs that receive a tenant's changes and alerts.

use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::api::resource::{Resource, resource};
use crate::api::target::{DeleteArgs, Target};
use crate::clock::parse_seconds;
use crate::commands::provider::list_of;
use crate::failure::Failure;
use crate::file::read_text;
use crate::global::{Format, Global};
use crate::output::noun::{Noun, columns};
use crate::output::print::{document, is_interactive, lines, print_message};
use crate::output::prompt;
use clap::{Args, Subcommand};
use cvlan_operations::{WebhookCreate, WebhookDelete, WebhookTest, WebhookUpdate};
use cvlan_proto::v1::{Webhook, WebhookDelivery, WebhookRequest};
use std::path::PathBuf;

const URL_HINT: &str = "pass --url-file FILE, or pipe the URL to --url-file -";

#[derive(Subcommand)]
#[command(after_help = "\
Report machines that await approval or go offline; it prompts for the URL, which is a secret:
  cvlanctl webhook create chat --type node.pending_approval,node.offline
  cvlanctl webhook test chat
In an update, a list flag replaces the whole list, and an empty value clears it:
  cvlanctl webhook update chat --tag ''")]
pub enum Verb {
    /// Send the tenant's changes and alerts to a URL; prints the signing secret once
    #[command(after_help = "\
The URL is a secret, so it comes from a prompt or a file:
  cvlanctl webhook create chat --type node.pending_approval,node.key_expiring
For a receiver in your own network, as a superadmin:
  cvlanctl webhook create script --url-file url.txt --allow-private-addresses

Message types:
  node.pending_approval        a node awaits approval
  node.key_expiring            a node's key expires soon
  node.offline, node.online    a machine disconnects, or returns
  node.faulty, node.recovered  a critical fault begins, or ends
  policy.changed, user.*, …    changes, as named in `cvlanctl events`")]
    Create {
        /// Name of the webhook: a-z, 0-9 and -
        name: String,
        #[command(flatten)]
        settings: WebhookFlags,
    },
    /// List the webhooks, each with its last delivery
    List,
    /// Show a webhook's settings and its last delivery
    Get(Target),
    /// Change a webhook; waiting messages go to its new URL
    Update {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        settings: WebhookFlags,
        /// Replace the signing secret with a generated one, and print it
        #[arg(long, conflicts_with = "secret_file")]
        rotate_secret: bool,
    },
    /// Delete a webhook, and discard its waiting messages
    Delete(DeleteArgs),
    /// Send a test message; fails unless the receiver accepts it
    Test(Target),
}

/// The settings that `create` and `update` share.
#[derive(Args)]
pub struct WebhookFlags {
    /// File with the receiver's URL, or - for stdin; without it, create prompts for the URL
    #[arg(long, value_name = "FILE")]
    url_file: Option<PathBuf>,
    /// Only these types of messages, such as node.offline,user.* [default: all but routine events]
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    types: Vec<String>,
    /// Only messages about nodes with one of these tags
    #[arg(long = "tag", value_name = "TAG", value_delimiter = ',')]
    tags: Vec<String>,
    /// How long a machine must be offline before node.offline is sent, 1s to 7d [default: 2m]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    offline_after: Option<u64>,
    /// File with 1 to 4 signing secrets, one per line [default: a generated secret]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// PEM file of the CA that issued the receiver's certificate; /dev/null restores the public CAs
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Allow a receiver at a private or loopback address, and http; needs a superadmin
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    allow_private_addresses: Option<bool>,
}

/// Table columns of a webhook.
pub const NOUN: Noun<Webhook> = Noun {
    plural: "webhooks",
    key: |webhook| webhook.name.clone(),
    columns: columns! { |webhook|
        "name": webhook.name,
        "receiver": webhook.origin,
        "state": webhook.state,
        "last-delivery": webhook.last_delivery.as_ref().and_then(|it| it.time),
        "result": last_result(webhook),
        "last-type" wide: webhook.last_delivery.as_ref().map(|it| &it.message_type),
        "types" wide: webhook.types,
        "tags" wide: webhook.tags,
        "offline-after" wide: format!("{}s", webhook.offline_after_seconds),
        "private-addresses" wide: webhook.allows_private_addresses,
        "ca" wide: if webhook.ca_certificate.is_empty() { "public" } else { "custom" },
        "url-set-by" wide: webhook.url_set_by,
        "url-set-with" wide: webhook.url_set_with,
        "created" wide: webhook.created_at,
        "revision" wide: webhook.revision,
        "id" wide: webhook.id,
    },
};

resource!(Webhook, "webhook", WebhookList, WebhookGet);

fn last_result(webhook: &Webhook) -> Option<String> {
    let pause_reason = webhook.pause_reason.clone().filter(|reason| !reason.is_empty());
    pause_reason.or_else(|| webhook.last_delivery.as_ref().map(describe_result))
}

fn describe_result(delivery: &WebhookDelivery) -> String {
    match delivery.result.as_str() {
        "" => String::new(),
        "delivered" => {
            format!("delivered: HTTP {} in {} ms", delivery.status, delivery.duration_ms)
        }
        result => format!("{result}: {}", delivery.error),
    }
}

impl WebhookFlags {
    fn into_request(self) -> Result<WebhookRequest, Failure> {
        // The error of a missing file would print the URL.
        if self.url_file.as_ref().is_some_and(|path| path.to_string_lossy().contains("://")) {
            return Err(
                Failure::usage("--url-file takes a file, and not the URL itself").hint(URL_HINT)
            );
        }

        let read = |path: Option<PathBuf>| path.as_deref().map(read_text).transpose();
        Ok(WebhookRequest {
            url: read(self.url_file)?,
            secret: read(self.secret_file)?,
            ca_certificate: read(self.ca_file)?,
            types: list_of(self.types),
            tags: list_of(self.tags),
            offline_after_seconds: self.offline_after.map(|it| it.try_into().unwrap_or(u32::MAX)),
            allows_private_addresses: self.allow_private_addresses,
            ..WebhookRequest::default()
        })
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        let t = &*client.select_tenant(global).await?;

        match self {
            Self::Create { name, settings } => {
                let mut request = WebhookRequest { name: Some(name), ..settings.into_request()? };
                if request.url.is_none() {
                    request.url = Some(prompt_url().await?);
                }
                let created = client.call(WebhookCreate { t }, &request).await?;
                print_written(global, "created", &created, request.secret.is_none())
            }
            Self::List => Webhook::print_all(client, global, t).await,
            Self::Get(target) => Webhook::print_one(client, global, t, &target).await,
            Self::Update { target, settings, rotate_secret } => {
                let mut request = settings.into_request()?;
                request.rotate_secret = rotate_secret.then_some(true);
                if request == WebhookRequest::default() {
                    return Err(Failure::usage("specify a setting to change")
                        .hint("`cvlanctl webhook update --help` lists them"));
                }
                let webhook = &Webhook::find_exact(client, t, &target.target).await?.id;
                let updated = client.call(WebhookUpdate { t, webhook }, &request).await?;
                print_written(global, "updated", &updated, rotate_secret)
            }
            Self::Delete(args) => {
                let found = Webhook::find_for_delete(client, t, &args).await?;
                let subject = format!("webhook {}", found.name);
                found.delete::<WebhookDelete>(client, t, &subject, args.yes).await
            }
            Self::Test(Target { target }) => {
                let webhook = &Webhook::find_exact(client, t, &target).await?.id;
                print_test(global, &client.fetch(WebhookTest { t, webhook }).await?)
            }
        }
    }
}

async fn prompt_url() -> Result<String, Failure> {
    if !is_interactive() {
        return Err(Failure::usage("cannot prompt for the URL without a terminal").hint(URL_HINT));
    }
    prompt::password("URL of the receiver").await
}

/// Without `-o json` or `-o yaml`, stdout has only the generated secret.
fn print_written(
    global: &Global,
    verb: &str,
    webhook: &Parsed<Webhook>,
    has_new_secret: bool,
) -> Result<(), Failure> {
    let name = &webhook.name;
    let secret = webhook.secret.clone().unwrap_or_default();
    if has_new_secret && secret.is_empty() {
        let detail =
            format!("webhook {name} was {verb}, but the response with its secret was lost");
        return Err(Failure::new("secret_lost", detail)
            .hint(format!("run `cvlanctl webhook update {name} --rotate-secret`")));
    }
    if matches!(global.output, Format::Json | Format::Yaml) {
        return document(global.output, &webhook.json);
    }

    let origin = &webhook.origin;
    print_message(&format!(
        "{verb} webhook {name} for {origin}; try it with `cvlanctl webhook test {name}`"
    ));
    if !has_new_secret {
        return Ok(());
    }
    print_message("Its signing secret is shown only once. A chat service does not need it.");
    lines([secret])
}

fn print_test(global: &Global, delivery: &Parsed<WebhookDelivery>) -> Result<(), Failure> {
    let error = &delivery.error;
    if matches!(global.output, Format::Json | Format::Yaml) {
        document(global.output, &delivery.json)?;
    } else if error.is_empty() {
        lines([describe_result(delivery)])?;
    }

    if error.is_empty() {
        return Ok(());
    }
    Err(Failure::new("not_delivered", format!("the test message was not delivered: {error}")))
}
