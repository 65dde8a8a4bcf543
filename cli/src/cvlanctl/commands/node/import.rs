//! `cvlanctl node import`: creates plain WireGuard devices from a file, in batches.

use crate::Global;
use crate::api::client::Client;
use crate::api::older_controller::is_unknown_request;
use crate::api::parsed::Parsed;
use crate::api::resource::Resource;
use crate::api::rollback_timer::several_writes;
use crate::commands::cvlan;
use crate::commands::node::columns::NOUN;
use crate::failure::Failure;
use crate::file::read_input;
use crate::import::device_file::{self, Device};
use crate::output::print::{Format, document, lines, print_message};
use clap::Args;
use cvlan_core::node::DRY_RUN_DEVICES_MAX;
use cvlan_core::released_text::refuses_field;
use cvlan_operations::NodeBulkCreate;
use cvlan_proto::v1::Node;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Maximum number of devices per request. The controller accepts 1000.
const BATCH_SIZE: usize = 500;
/// Maximum size of the devices in one request. The controller accepts a body of 1 MiB.
const BATCH_BYTES: usize = 512 << 10;
/// Maximum size of the devices in a multi-batch dry run. The controller accepts a body of 8 MiB.
const DRY_RUN_BYTES: usize = 7 << 20;
/// Maximum file size.
const FILE_MAX: u64 = 256 << 20;

/// `cvlanctl node import`
#[derive(Args)]
#[command(after_help = "\
The file is CSV (from any spreadsheet) or JSON. Both use the fields of POST nodes:
  name,wgPublicKey,cvlan,tags,endpoints,description,exit
  printer,…,office,\"iot,floor-2\",192.0.2.1:51820,,

  [{\"name\": \"printer\", \"wgPublicKey\": \"…\", \"cvlan\": \"office\",
    \"tags\": [\"iot\"], \"endpoints\": [\"192.0.2.1:51820\"]}]

Examples:
  cvlanctl node import devices.csv --cvlan office
  cvlanctl node import devices.csv --dry-run -o json   show what was parsed")]
pub struct Import {
    /// Path of the file; - reads standard input
    file: String,
    /// CVLAN for devices that do not specify one
    #[arg(long, value_name = "CVLAN", add = crate::complete::cvlans())]
    cvlan: Option<String>,
    /// Skip devices that already exist in the CVLAN with the same name and key
    #[arg(long)]
    skip_existing: bool,
    /// Validate and print the devices without adding them
    #[arg(long)]
    dry_run: bool,
}

impl Import {
    /// Reads the file, finds the CVLANs and adds the devices.
    pub async fn run(self, client: &mut Client, global: &Global, t: &str) -> Result<(), Failure> {
        let parsed = read(&self.file)?;
        let read = parsed.len();
        let mut devices = self.with_cvlans(client, t, parsed.clone()).await?;
        if self.skip_existing {
            devices = without_existing(client, t, devices).await?;
        }
        if self.dry_run {
            check(client, t, devices).await?;
            return show(global, parsed);
        }
        if client.confirm_within.is_some() && batches(devices.clone()).len() > 1 {
            return Err(several_writes(
                "this file needs several batches, and each batch is a change",
            )
            .hint(format!("split it into files of at most {BATCH_SIZE} devices")));
        }
        let skipped = read - devices.len();
        let (created, failed) = add(client, t, devices).await;
        let count = created.len();
        let mut printed = Ok(());
        if !matches!(global.output, Format::Table) {
            // Print the new nodes even if the CVLAN names cannot be fetched.
            let names = cvlan::names(client, global, t).await.unwrap_or_default();
            printed = NOUN.list_with(global, cvlan::add_names(created, &names), &names);
        }
        if let Some(failure) = failed {
            // This takes precedence over a broken pipe while printing the list.
            return Err(failure);
        }
        printed?;
        print_message(&match skipped {
            0 => format!("nodes added: {count}"),
            skipped => format!("nodes added: {count}; already existing: {skipped}"),
        });
        Ok(())
    }

    /// Replaces the CVLANs' names by ids.
    async fn with_cvlans(
        &self,
        client: &mut Client,
        t: &str,
        mut devices: Vec<Device>,
    ) -> Result<Vec<Device>, Failure> {
        let mut ids: BTreeMap<String, String> = BTreeMap::new();
        for device in &mut devices {
            let named = device.text("cvlan").or(self.cvlan.as_deref()).unwrap_or_default();
            if !ids.contains_key(named) {
                let found = cvlan::select(client, t, Some(named).filter(|it| !it.is_empty())).await;
                let at = |failure: Failure| Failure {
                    detail: format!("{}, {}: {}", self.file, device.location(), failure.detail),
                    ..failure
                };
                ids.insert(named.to_owned(), found.map_err(at)?.message.id);
            }
            let id = ids.get(named).cloned().unwrap_or_default();
            device.fields.insert("cvlan".to_owned(), id.into());
        }
        Ok(devices)
    }
}

/// The devices with only the fields that the file has, because an older controller rejects others.
fn fields(devices: &[Device]) -> Vec<&Map<String, Value>> {
    devices.iter().map(|device| &device.fields).collect()
}

fn show(global: &Global, devices: Vec<Device>) -> Result<(), Failure> {
    let count = devices.len();
    match global.output {
        Format::Json | Format::Yaml => {
            document(global.output, &json!({ "items": fields(&devices) }))
        }
        Format::Table | Format::Wide | Format::Name => {
            lines(devices.iter().map(|device| device.text("name").unwrap_or_default().to_owned()))
        }
    }?;
    print_message(&format!("devices read: {count}; nothing was added"));
    Ok(())
}

/// Skips devices that exist in their CVLAN with the same name and key. The same name with a
/// different key is an error, because the device could not connect.
async fn without_existing(
    client: &mut Client,
    t: &str,
    devices: Vec<Device>,
) -> Result<Vec<Device>, Failure> {
    let nodes = Node::all(client, t).await?;
    let keys: BTreeMap<_, _> =
        nodes.iter().map(|node| ((&*node.cvlan_id, &*node.name), &*node.wg_public_key)).collect();
    let mut remaining = Vec::new();
    for device in devices {
        let field = |name: &str| device.text(name).unwrap_or_default();
        match keys.get(&(field("cvlan"), field("name"))) {
            None => remaining.push(device),
            Some(key) if *key == field("wgPublicKey") => {}
            Some(_) => {
                let detail = format!(
                    "{}: a node with this name and a different key already exists in the CVLAN",
                    device.location()
                );
                return Err(Failure::new("node_exists", detail)
                    .hint("rename the device in the file, or delete the old node"));
            }
        }
    }
    Ok(remaining)
}

/// Validates the devices with a dry run on the controller.
async fn check(client: &mut Client, t: &str, devices: Vec<Device>) -> Result<(), Failure> {
    let batches = batches(devices);
    if batches.len() > 1 {
        // A batch may be rejected only because of earlier ones: they fill the CVLAN, or form a pair
        // that fails a test.
        let all = batches.concat();
        let body = json!({ "items": fields(&all), "dryRun": true, "inBatches": true });
        if all.len() <= DRY_RUN_DEVICES_MAX && body.to_string().len() <= DRY_RUN_BYTES {
            match client.call_json(NodeBulkCreate { t }, body).await {
                Ok(_) => return Ok(()),
                Err(failure)
                    if is_unknown_request(&failure) || failure.code == "body_too_large" => {}
                Err(failure) => return Err(with_location(failure, &all).hint("nothing was added")),
            }
        }
        print_message(&format!(
            "warning: the controller cannot check these devices together, so it checks each \
             batch of up to {BATCH_SIZE} separately; a conflict between batches may stop the \
             real import partway. In that case, correct the file and resume with \
             --skip-existing"
        ));
    }
    for batch in batches {
        let body = json!({ "items": fields(&batch), "dryRun": true });
        match client.call_json(NodeBulkCreate { t }, body).await {
            Ok(_) => {}
            // Older controllers do not support this field.
            Err(failure) if refuses_field(&failure.detail, "dryRun") => {
                print_message(
                    "warning: this controller is too old for a dry run; nothing was added, and \
                     the real import may still reject some devices",
                );
                return Ok(());
            }
            Err(failure) => return Err(with_location(failure, &batch).hint("nothing was added")),
        }
    }
    Ok(())
}

/// Adds the devices batch by batch. Returns the new nodes, and the failure if it stopped early.
async fn add(
    client: &mut Client,
    t: &str,
    devices: Vec<Device>,
) -> (Vec<Parsed<Node>>, Option<Failure>) {
    let all = devices.len();
    // Drawn only if stderr is a terminal.
    let bar = ProgressBar::new(all as u64);
    if let Ok(style) = ProgressStyle::with_template(
        "{bar:30} {human_pos}/{human_len} nodes, {per_sec}, {eta} left",
    ) {
        bar.set_style(style);
    }
    let mut created = Vec::new();
    for batch in batches(devices) {
        match client.call_json(NodeBulkCreate { t }, json!({ "items": fields(&batch) })).await {
            Ok(response) => {
                created.extend(response.each(&response.items, "items"));
                bar.set_position(created.len() as u64);
            }
            Err(failure) => {
                bar.finish_and_clear();
                let failure = batch_failure(failure, &batch, created.len(), all);
                return (created, Some(failure));
            }
        }
    }
    bar.finish_and_clear();
    (created, None)
}

fn batch_failure(failure: Failure, batch: &[Device], created: usize, all: usize) -> Failure {
    let hint = match failure.is_uncertain() {
        true => format!(
            "devices {} to {} of {all} may have been added, and all earlier ones were; check \
             before you retry, or resume with --skip-existing",
            created + 1,
            created + batch.len()
        ),
        false => format!("{created} of {all} were added; use --skip-existing to resume"),
    };
    with_location(failure, batch).hint(hint)
}

/// Replaces the controller's device number, which is relative to the batch, with the line in the
/// file.
fn with_location(failure: Failure, batch: &[Device]) -> Failure {
    let device = failure.location.as_deref().filter(|location| location.kind == "device");
    let located = device.and_then(|device| {
        let index = batch.get((device.position as usize).checked_sub(1)?)?.location();
        Some(format!("{index}: {}", device.message))
    });
    let detail = located.unwrap_or_else(|| failure.detail.clone());
    Failure { detail, ..failure }
}

fn read(file: &str) -> Result<Vec<Device>, Failure> {
    let read = device_file::read(&read_input(file, FILE_MAX)?)
        .map_err(|error| Failure::usage(format!("{file}: {error}")))?;
    if !read.unused.is_empty() {
        print_message(&format!("{file}: ignoring these columns: {}", read.unused.join(", ")));
    }
    Ok(read.devices)
}

/// Splits the devices into batches that each fit into one request.
fn batches(devices: Vec<Device>) -> Vec<Vec<Device>> {
    let (mut batches, mut bytes): (Vec<Vec<Device>>, usize) = (Vec::new(), 0);
    for device in devices {
        let length = Value::Object(device.fields.clone()).to_string().len() + 1;
        match batches
            .last_mut()
            .filter(|batch| batch.len() < BATCH_SIZE && bytes + length <= BATCH_BYTES)
        {
            Some(batch) => batch.push(device),
            None => {
                bytes = 0;
                batches.push(vec![device]);
            }
        }
        bytes += length;
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(line: usize, tags: &str) -> Device {
        let fields = [("name", line.to_string()), ("tags", tags.to_owned())];
        let fields = fields.map(|(name, value)| (name.to_owned(), value.into()));
        Device { line, fields: fields.into_iter().collect() }
    }

    #[test]
    fn batches_are_bounded_by_count_and_size_and_keep_order() {
        let small: Vec<_> = (0..1201).map(|n| device(n, "")).collect();
        let all = batches(small.clone());
        assert_eq!(all.iter().map(Vec::len).collect::<Vec<_>>(), [500, 500, 201]);
        assert_eq!(all.concat(), small);
        let large = (0..5).map(|n| device(n, &"x".repeat(200 << 10))).collect();
        assert_eq!(batches(large).iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);
    }

    #[test]
    fn rejection_names_the_line_of_the_file() {
        let batch: Vec<_> = (7..10).map(|line| device(line, "")).collect();
        let detail_of =
            |detail: &str| batch_failure(Failure::from_released("x", detail), &batch, 0, 3).detail;
        assert_eq!(detail_of("device 3 of 3: taken"), "line 9, device \"9\": taken");
        assert_eq!(detail_of("device 4 of 3: taken"), "device 4 of 3: taken");
        assert_eq!(detail_of("no leader"), "no leader");
    }
}
