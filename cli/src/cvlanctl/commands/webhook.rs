//! `cvlanctl webhook …`: the URLs that receive a tenant's changes and alerts.

use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::target::{DeleteArgs, Target, find, find_exact, find_for_delete};
use crate::clock::parse_seconds;
use crate::commands::provider::list_of;
use crate::failure::Failure;
use crate::file::read_text;
use crate::global::{Format, Global};
use crate::output::print::{
    Column, Names, Noun, document, is_interactive, lines, print_message, text, time,
};
use crate::output::prompt::{self, confirm};
use clap::{Args, Subcommand};
use cvlan_proto::v1::WebhookRequest;
use serde_json::{Value, json};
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
    /// Delay of node.offline, 1s to 7d [default: 2m]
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
pub const NOUN: Noun = Noun {
    name: "webhook",
    path: "webhooks",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "receiver", wide: false, value: |i, _| text(i, "origin") },
        Column { name: "state", wide: false, value: |i, _| text(i, "state") },
        Column { name: "last-delivery", wide: false, value: |i, _| time(last_delivery(i), "time") },
        Column {
            name: "result",
            wide: false,
            value: |i, _| match text(i, "pauseReason") {
                reason if reason.is_empty() => describe_result(last_delivery(i)),
                reason => reason,
            },
        },
        Column {
            name: "last-type",
            wide: true,
            value: |i, _| text(last_delivery(i), "messageType"),
        },
        Column { name: "types", wide: true, value: |i, _| text(i, "types") },
        Column { name: "tags", wide: true, value: |i, _| text(i, "tags") },
        Column {
            name: "offline-after",
            wide: true,
            value: |i, _| text(i, "offlineAfterSeconds") + "s",
        },
        Column {
            name: "private-addresses",
            wide: true,
            value: |i, _| text(i, "allowsPrivateAddresses"),
        },
        Column {
            name: "ca",
            wide: true,
            value: |i, _| {
                String::from(if text(i, "caCertificate").is_empty() { "public" } else { "custom" })
            },
        },
        Column { name: "url-set-by", wide: true, value: |i, _| text(i, "urlSetBy") },
        Column { name: "url-set-with", wide: true, value: |i, _| text(i, "urlSetWith") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
    ],
};

fn last_delivery(webhook: &Value) -> &Value {
    webhook.get("lastDelivery").unwrap_or(&Value::Null)
}

fn describe_result(delivery: &Value) -> String {
    let field = |name| text(delivery, name);
    match field("result").as_str() {
        "" => String::new(),
        "delivered" => format!("delivered: HTTP {} in {} ms", field("status"), field("durationMs")),
        result => format!("{result}: {}", field("error")),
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
        let mut client = Client::open(global)?;
        let base = client.tenant_path(global).await?;
        let webhooks = format!("{base}/webhooks");
        let path_of =
            |item: &Value| segment(&text(item, "id")).map(|id| format!("{webhooks}/{id}"));

        match self {
            Self::Create { name, settings } => {
                let mut request = WebhookRequest { name: Some(name), ..settings.into_request()? };
                if request.url.is_none() {
                    request.url = Some(prompt_url().await?);
                }
                let created = client.post(&webhooks, Some(json!(request))).await?;
                print_written(global, "created", &created, request.secret.is_none())
            }
            Self::List => {
                NOUN.list(global, client.list(&webhooks, LIST_MAX).await?, &Names::default())
            }
            Self::Get(Target { target }) => {
                let found = find(&mut client, &NOUN, &base, &target).await?;
                NOUN.print_details(global, &found, &Names::default())
            }
            Self::Update { target, settings, rotate_secret } => {
                let mut request = settings.into_request()?;
                request.rotate_secret = rotate_secret.then_some(true);
                if request == WebhookRequest::default() {
                    return Err(Failure::usage("specify a setting to change")
                        .hint("`cvlanctl webhook update --help` lists them"));
                }
                let found = find_exact(&mut client, &NOUN, &base, &target.target).await?;
                let updated = client.patch(&path_of(&found)?, json!(request)).await?;
                print_written(global, "updated", &updated, rotate_secret)
            }
            Self::Delete(DeleteArgs { target, yes }) => {
                let found = find_for_delete(&mut client, &NOUN, &base, &target, yes).await?;
                let name = NOUN.name_of(&found);
                confirm(&format!("delete webhook {name}"), yes)?;
                client.delete(&path_of(&found)?).await?;
                print_message(&format!("deleted webhook {name}"));
                Ok(())
            }
            Self::Test(Target { target }) => {
                let found = find_exact(&mut client, &NOUN, &base, &target).await?;
                print_test(global, &client.post(&format!("{}/test", path_of(&found)?), None).await?)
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
    webhook: &Value,
    has_new_secret: bool,
) -> Result<(), Failure> {
    let name = NOUN.name_of(webhook);
    let secret = text(webhook, "secret");
    if has_new_secret && secret.is_empty() {
        let detail =
            format!("webhook {name} was {verb}, but the response with its secret was lost");
        return Err(Failure::new("secret_lost", detail)
            .hint(format!("run `cvlanctl webhook update {name} --rotate-secret`")));
    }
    if matches!(global.output, Format::Json | Format::Yaml) {
        return document(global.output, webhook);
    }

    let origin = text(webhook, "origin");
    print_message(&format!(
        "{verb} webhook {name} for {origin}; try it with `cvlanctl webhook test {name}`"
    ));
    if !has_new_secret {
        return Ok(());
    }
    print_message("Its signing secret is shown only once. A chat service does not need it.");
    lines([secret])
}

fn print_test(global: &Global, delivery: &Value) -> Result<(), Failure> {
    let error = text(delivery, "error");
    if matches!(global.output, Format::Json | Format::Yaml) {
        document(global.output, delivery)?;
    } else if error.is_empty() {
        lines([describe_result(delivery)])?;
    }

    if error.is_empty() {
        return Ok(());
    }
    Err(Failure::new("not_delivered", format!("the test message was not delivered: {error}")))
}
