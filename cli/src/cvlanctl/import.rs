//! `cvlanctl node import`: creates plain WireGuard devices from a file, in batches.

use crate::Global;
use crate::client::{Client, LIST_MAX};
use crate::cvlan;
use crate::device_file::{self, Device};
use crate::failure::Failure;
use crate::node_columns::NOUN;
use crate::older_member::is_unknown_request;
use crate::print::{Format, document, talk, text};
use crate::target::{find_whole, only};
use clap::Args;
use cvlan_core::node::DRY_RUN_DEVICES_MAX;
use cvlan_core::released_text::refuses_field;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;

/// Maximum number of devices per request. The controller accepts 1000.
const LOT: usize = 500;
/// Maximum size of the devices in one request. The controller accepts a body of 1 MiB.
const LOT_BYTES: usize = 512 << 10;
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
    pub async fn run(self, mut client: Client, global: &Global, home: &str) -> Result<(), Failure> {
        let of_file = read(&self.file)?;
        let read = of_file.len();
        let mut devices = self.with_cvlans(&mut client, home, of_file.clone()).await?;
        if self.skip_existing {
            devices = without_existing(&mut client, home, devices).await?;
        }
        if self.dry_run {
            check(&mut client, home, devices).await?;
            return show(global, of_file);
        }
        let skipped = read - devices.len();
        let (made, failed) = add(&mut client, home, devices).await;
        let count = made.len();
        let mut printed = Ok(());
        if !matches!(global.output, Format::Table) {
            // Print the new nodes even if the CVLAN names cannot be fetched.
            let names = cvlan::names(&mut client, global, home).await.unwrap_or_default();
            printed = NOUN.list(global, cvlan::named(made, &names), &names);
        }
        if let Some(failure) = failed {
            // This takes precedence over a broken pipe while printing the list.
            return Err(failure);
        }
        printed?;
        talk(&match skipped {
            0 => format!("nodes added: {count}"),
            skipped => format!("nodes added: {count}; already existing: {skipped}"),
        });
        Ok(())
    }

    /// Replaces the CVLANs' names by ids.
    async fn with_cvlans(
        &self,
        client: &mut Client,
        home: &str,
        mut devices: Vec<Device>,
    ) -> Result<Vec<Device>, Failure> {
        let mut ids: BTreeMap<String, String> = BTreeMap::new();
        for device in &mut devices {
            let named = device.text("cvlan").or(self.cvlan.as_deref()).unwrap_or_default();
            if !ids.contains_key(named) {
                let found = match named {
                    "" => only(client, &cvlan::NOUN, home, "--cvlan CVLAN").await,
                    named => find_whole(client, &cvlan::NOUN, home, named).await,
                };
                let at = |failure: Failure| Failure {
                    detail: format!("{}, {}: {}", self.file, device.place(), failure.detail),
                    ..failure
                };
                ids.insert(named.to_owned(), text(&found.map_err(at)?, "id"));
            }
            let id = ids.get(named).cloned().unwrap_or_default();
            device.fields.insert("cvlan".to_owned(), id.into());
        }
        Ok(devices)
    }
}

fn show(global: &Global, devices: Vec<Device>) -> Result<(), Failure> {
    let count = devices.len();
    let items: Vec<Value> = devices.into_iter().map(|device| device.fields.into()).collect();
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &json!({ "items": items })),
        Format::Table | Format::Wide | Format::Name => {
            crate::print::lines(items.iter().map(|item| text(item, "name")))
        }
    }?;
    talk(&format!("devices read: {count}; nothing was added"));
    Ok(())
}

/// Skips devices that exist in their CVLAN with the same name and key. The same name with a
/// different key is an error, because the device could not connect.
async fn without_existing(
    client: &mut Client,
    home: &str,
    devices: Vec<Device>,
) -> Result<Vec<Device>, Failure> {
    let nodes = client.list(&format!("{home}/nodes"), LIST_MAX).await?;
    let keys: BTreeMap<_, _> = nodes
        .iter()
        .map(|node| ((text(node, "cvlanId"), text(node, "name")), text(node, "wgPublicKey")))
        .collect();
    let mut left = Vec::new();
    for device in devices {
        let field = |name: &str| device.text(name).unwrap_or_default().to_owned();
        match keys.get(&(field("cvlan"), field("name"))) {
            None => left.push(device),
            Some(key) if *key == field("wgPublicKey") => {}
            Some(_) => {
                let detail =
                    format!("{}: a node with this name and a different key already exists in the CVLAN", device.place());
                return Err(Failure::new("node_exists", detail)
                    .hint("rename the device in the file, or delete the old node"));
            }
        }
    }
    Ok(left)
}

/// Validates the devices with a dry run on the controller.
async fn check(client: &mut Client, home: &str, devices: Vec<Device>) -> Result<(), Failure> {
    let lots = lots(devices);
    if lots.len() > 1 {
        // A batch may be rejected only because of earlier ones: they fill the CVLAN, or form a pair
        // that fails a test.
        let all = lots.concat();
        let items: Vec<_> = all.iter().map(|device| &device.fields).collect();
        let body = json!({ "items": items, "dryRun": true, "inBatches": true });
        if all.len() <= DRY_RUN_DEVICES_MAX && body.to_string().len() <= DRY_RUN_BYTES {
            match client.post(&format!("{home}/nodes:bulk"), Some(body)).await {
                Ok(_) => return Ok(()),
                Err(failure)
                    if is_unknown_request(&failure) || failure.code == "body_too_large" => {}
                Err(failure) => return Err(placed(failure, &all).hint("nothing was added")),
            }
        }
        talk(&format!(
            "warning: the controller cannot check these devices together, so it checks each batch of up to {LOT} separately"
        ));
    }
    for lot in lots {
        let items: Vec<_> = lot.iter().map(|device| &device.fields).collect();
        let body = json!({ "items": items, "dryRun": true });
        match client.post(&format!("{home}/nodes:bulk"), Some(body)).await {
            Ok(_) => {}
            // Older controllers do not support this field.
            Err(failure) if refuses_field(&failure.detail, "dryRun") => {
                talk(
                    "warning: this controller is too old for a dry run; it validates devices \
                     only when they are added",
                );
                return Ok(());
            }
            Err(failure) => return Err(placed(failure, &lot).hint("nothing was added")),
        }
    }
    Ok(())
}

/// Adds the devices batch by batch. Returns the new nodes, and the failure if it stopped early.
async fn add(
    client: &mut Client,
    home: &str,
    devices: Vec<Device>,
) -> (Vec<Value>, Option<Failure>) {
    let all = devices.len();
    // Drawn only if stderr is a terminal.
    let bar = ProgressBar::new(all as u64);
    if let Ok(style) = ProgressStyle::with_template(
        "{bar:30} {human_pos}/{human_len} nodes, {per_sec}, {eta} left",
    ) {
        bar.set_style(style);
    }
    let mut made = Vec::new();
    for lot in lots(devices) {
        let items: Vec<_> = lot.iter().map(|device| &device.fields).collect();
        match client.post(&format!("{home}/nodes:bulk"), Some(json!({ "items": items }))).await {
            Ok(mut answer) => {
                if let Some(Value::Array(items)) = answer.get_mut("items").map(Value::take) {
                    made.extend(items);
                }
                bar.set_position(made.len() as u64);
            }
            Err(failure) => {
                bar.finish_and_clear();
                let failure = refused(failure, &lot, made.len(), all);
                return (made, Some(failure));
            }
        }
    }
    bar.finish_and_clear();
    (made, None)
}

fn refused(failure: Failure, lot: &[Device], made: usize, all: usize) -> Failure {
    let hint = match failure.is_uncertain() {
        true => format!(
            "devices {} to {} of {all} may have been added, and all earlier ones were; check \
             before you retry",
            made + 1,
            made + lot.len()
        ),
        false => format!("{made} of {all} were added; use --skip-existing to resume"),
    };
    placed(failure, lot).hint(hint)
}

/// Replaces the controller's device number, which is relative to the batch, with the line in the
/// file.
fn placed(failure: Failure, lot: &[Device]) -> Failure {
    let device = failure.location.as_deref().filter(|location| location.kind == "device");
    let refused = device.and_then(|device| {
        let place = lot.get((device.position as usize).checked_sub(1)?)?.place();
        Some(format!("{place}: {}", device.message))
    });
    let detail = refused.unwrap_or_else(|| failure.detail.clone());
    Failure { detail, ..failure }
}

fn read(file: &str) -> Result<Vec<Device>, Failure> {
    let unreadable = |error: std::io::Error| Failure::new("file", format!("{file}: {error}"));
    let mut bytes = Vec::new();
    let from: Box<dyn Read> = match file {
        "-" => Box::new(std::io::stdin()),
        path => Box::new(std::fs::File::open(path).map_err(unreadable)?),
    };
    from.take(FILE_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_MAX {
        return Err(Failure::usage(format!("{file} is larger than {} MiB; split it", FILE_MAX >> 20)));
    }
    let read = device_file::read(&cvlan_link::text::decode(&bytes))
        .map_err(|error| Failure::usage(format!("{file}: {error}")))?;
    if !read.unused.is_empty() {
        talk(&format!("{file}: ignoring these columns: {}", read.unused.join(", ")));
    }
    Ok(read.devices)
}

/// Splits the devices into batches that each fit into one request.
fn lots(devices: Vec<Device>) -> Vec<Vec<Device>> {
    let (mut lots, mut bytes): (Vec<Vec<Device>>, usize) = (Vec::new(), 0);
    for device in devices {
        let length = Value::Object(device.fields.clone()).to_string().len() + 1;
        match lots.last_mut().filter(|lot| lot.len() < LOT && bytes + length <= LOT_BYTES) {
            Some(lot) => lot.push(device),
            None => {
                bytes = 0;
                lots.push(vec![device]);
            }
        }
        bytes += length;
    }
    lots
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
    fn a_lot_is_bounded_by_number_and_bytes_and_keeps_the_order() {
        let small: Vec<_> = (0..1201).map(|n| device(n, "")).collect();
        let all = lots(small.clone());
        assert_eq!(all.iter().map(Vec::len).collect::<Vec<_>>(), [500, 500, 201]);
        assert_eq!(all.concat(), small);
        let large = (0..5).map(|n| device(n, &"x".repeat(200 << 10))).collect();
        assert_eq!(lots(large).iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);
    }

    #[test]
    fn a_refusal_names_the_line_of_the_file() {
        let lot: Vec<_> = (7..10).map(|line| device(line, "")).collect();
        let said = |detail: &str| refused(Failure::from_released("x", detail), &lot, 0, 3).detail;
        assert_eq!(said("device 3 of 3: taken"), "line 9, device \"9\": taken");
        assert_eq!(said("device 4 of 3: taken"), "device 4 of 3: taken");
        assert_eq!(said("no leader"), "no leader");
    }
}
