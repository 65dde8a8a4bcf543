//! End-to-end tests of flow logs, from packets in real tunnels to `cvlanctl flows`.

mod counts;
mod reporters;

use crate::{Controller, Machine};
use serde_json::Value;

/// The response of `GET flows`.
fn flow_list(controller: &Controller) -> Result<Value, String> {
    Ok(serde_json::from_str(&controller.try_ctl("-t acme flows -o json")?).unwrap())
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

/// Replaces `cvlan-ctrl`, whose first batch does not wait for the next minute.
fn report_now(machine: &mut Machine, name: &str, token: &str) {
    machine.daemons.truncate(1);
    machine.start_ctrl(name, token, &[]);
}
