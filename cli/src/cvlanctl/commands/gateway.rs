//! `cvlanctl gateway …`

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::target::{find_exact, find_only};
use crate::commands::consequences::Consequences;
use crate::commands::cvlan;
use crate::complete::{cvlans, vrouters};
use crate::failure::Failure;
use crate::output::print::{
    Column, Names, Noun, fault_label, number, print_message, text, time, with_fault,
};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

/// Maximum number of devices named in a warning.
const NAMED_MAX: usize = 20;

#[derive(Subcommand)]
#[command(after_help = "\
A gateway is the only peer in the files of phones, printers and other plain WireGuard devices, so \
their files remain valid when machines are added. Machines that run cvlan-ctrl still connect to \
each other directly.

With two vrouters, the standby takes over within 3 seconds if the active one fails:
  cvlanctl gateway set --cvlan office edge1 edge2  add edge2 as the standby
  cvlanctl gateway list                            `ready`: both have the key
  cvlanctl gateway set --cvlan office edge2        keep only edge2")]
pub enum Verb {
    /// Set the gateway of a CVLAN: cvlanctl gateway set --cvlan office edge1
    Set(Hosting),
    /// Like `set`, but fails if the CVLAN has a gateway
    Create(Hosting),
    /// Show the gateway of a CVLAN and the devices behind it
    Get(GatewayTarget),
    /// List the gateways of a tenant
    List,
    /// Remove the gateway of a CVLAN; lists the devices that lose connectivity
    Unset {
        #[command(flatten)]
        selector: GatewayTarget,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// A gateway and its vrouters.
#[derive(Args)]
pub struct Hosting {
    #[command(flatten)]
    selector: GatewayTarget,
    /// The vrouters that host the gateway: one, or two for failover (the second is the standby)
    #[arg(required = true, value_name = "VROUTER", add = vrouters())]
    vrouters: Vec<String>,
}

/// Selects a gateway by its CVLAN.
#[derive(Args)]
pub struct GatewayTarget {
    /// The CVLAN; optional if there is only one
    #[arg(long, value_name = "CVLAN", add = cvlans())]
    cvlan: Option<String>,
}

/// Table columns of a gateway.
const NOUN: Noun = Noun {
    name: "gateway",
    path: "gateways",
    key: "cvlan",
    columns: &[
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "vrouter", wide: false, value: |i, _| text(i, "vrouters") },
        Column { name: "active", wide: false, value: |i, _| text(i, "active") },
        Column { name: "state", wide: false, value: |i, _| state(i) },
        Column { name: "endpoint", wide: false, value: |i, _| text(i, "endpoint") },
        Column { name: "faults", wide: true, value: |i, _| faults(i) },
        Column { name: "routes", wide: true, value: |i, _| text(i, "routes") },
        Column { name: "wg-key", wide: true, value: |i, _| text(i, "wgPublicKey") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "node", wide: true, value: |i, _| text(i, "nodeId") },
    ],
};

/// Fields of `gateway get`, which also shows the devices behind the gateway.
const SHEET: Noun = Noun {
    columns: &[
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "vrouter", wide: false, value: |i, _| text(i, "vrouters") },
        Column { name: "active", wide: false, value: |i, _| text(i, "active") },
        Column { name: "state", wide: false, value: |i, _| state(i) },
        Column { name: "faults", wide: false, value: |i, _| faults(i) },
        Column { name: "old-machines", wide: false, value: |i, _| text(i, "oldMachines") },
        Column { name: "endpoint", wide: false, value: |i, _| text(i, "endpoint") },
        Column { name: "routes", wide: false, value: |i, _| text(i, "routes") },
        Column { name: "backup-dns", wide: false, value: |i, _| backup_dns(i) },
        Column { name: "devices", wide: false, value: |i, _| devices(i) },
        Column { name: "created", wide: false, value: |i, _| time(i, "createdAt") },
    ],
    ..NOUN
};

fn state(gateway: &Value) -> String {
    let vrouters = gateway.get("vrouters").and_then(Value::as_array).map_or(0, Vec::len);
    let standby_ready = gateway.get("standbyReady").and_then(Value::as_bool).unwrap_or_default();
    let fault = |field| gateway.get(field).filter(|fault| fault.is_object());
    match (text(gateway, "nodeId").as_str(), fault("fault"), fault("standbyFault")) {
        ("", _, _) => "waits for its vrouter".to_owned(),
        (_, Some(fault), _) => with_fault("offline", fault),
        _ if vrouters > 1 && !standby_ready => "second vrouter waits for the key".to_owned(),
        (_, None, Some(fault)) => format!("ready, second vrouter {}", fault_label(fault)),
        _ if gateway.pointer("/backupDns/fault/code").is_some() => {
            "ready, backup DNS down".to_owned()
        }
        (_, None, None) => "ready".to_owned(),
    }
}

/// Joins the details of the gateway's faults.
fn faults(gateway: &Value) -> String {
    let detail = |path| gateway.pointer(path).map(|fault| text(fault, "detail"));
    let details = ["/fault", "/standbyFault", "/backupDns/fault"].into_iter().filter_map(detail);
    details.filter(|detail| !detail.is_empty()).collect::<Vec<_>>().join("; ")
}

/// The backup DNS server, or why there is none.
fn backup_dns(gateway: &Value) -> String {
    let Some(server) = gateway.get("backupDns") else {
        let reason = text(gateway, "noBackupDnsReason");
        return if reason.is_empty() { reason } else { format!("none: {reason}") };
    };
    let [address, vrouter, endpoint] =
        ["address", "vrouter", "endpoint"].map(|it| text(server, it));
    format!("{address} on {vrouter}, at {endpoint}")
}

/// Lists the devices behind a gateway, up to `NAMED_MAX` names.
fn devices(gateway: &Value) -> String {
    let names = gateway.get("devices").and_then(Value::as_array).into_iter().flatten();
    let mut names: Vec<_> = names.filter_map(Value::as_str).take(NAMED_MAX).collect();
    let more = (number(gateway, "deviceCount") as usize).saturating_sub(names.len());
    let more = format!("{more} more");
    if !more.starts_with("0 ") {
        names.push(&more);
    }
    names.join(", ")
}

impl GatewayTarget {
    /// Returns the CVLAN's name and the API path of its gateway.
    async fn path(
        self,
        client: &mut Client,
        tenant_path: &str,
    ) -> Result<(String, String), Failure> {
        let cvlan = match self.cvlan {
            Some(cvlan) => find_exact(client, &cvlan::NOUN, tenant_path, &cvlan).await?,
            None => find_only(client, &cvlan::NOUN, tenant_path, "--cvlan CVLAN").await?,
        };
        let id = segment(&text(&cvlan, "id"))?;
        Ok((cvlan::NOUN.name_of(&cvlan), format!("{tenant_path}/cvlans/{id}/gateway")))
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        if matches!(self, Self::Get(_)) { &SHEET } else { &NOUN }.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        let tenant_path = client.tenant_path(global).await?;
        let may_replace = matches!(self, Self::Set(_));
        match self {
            Self::Set(hosting) | Self::Create(hosting) => {
                let Hosting { selector: target, vrouters } = hosting;
                let (cvlan, path) = target.path(&mut client, &tenant_path).await?;
                let is_new = match client.get(&path).await {
                    Err(failure) if failure.code == "gateway_not_found" => true,
                    existing => existing.map(|_| false)?,
                };
                if !is_new && !may_replace {
                    return Err(Failure::usage(format!("{cvlan} already has a gateway"))
                        .hint("name all its vrouters in `cvlanctl gateway set`"));
                }

                let gateway = client.put(&path, json!({ "vrouters": vrouters })).await?;
                print_message(&format!(
                    "new plain WireGuard devices in {cvlan} will use this gateway as their only \
                     peer. To move an existing device behind it, run `cvlanctl node update NAME \
                     --through-gateway` and issue a new file"
                ));
                let existing =
                    if is_new { devices(&client.get(&path).await?) } else { String::new() };
                if !existing.is_empty() {
                    print_message(&format!(
                        "warning: this gateway's key differs from the previous gateway's. These \
                         devices need a new configuration: {existing}. Issue it with `cvlanctl node \
                         config NAME --new-key`"
                    ));
                }
                let old = text(&gateway, "oldMachines");
                if !old.is_empty() {
                    print_message(&format!(
                        "warning: devices behind the gateway cannot reach these machines, whose \
                         agents are too old: {old}. Upgrade CVLAN on them"
                    ));
                }
                if vrouters.len() > 1 {
                    print_message(&failover_advice(&gateway));
                }
                NOUN.row(global, &gateway, &none)
            }
            Self::Get(target) => {
                let (_, path) = target.path(&mut client, &tenant_path).await?;
                SHEET.print_details(global, &client.get(&path).await?, &none)
            }
            Self::List => {
                let items = client.list(&format!("{tenant_path}/gateways"), LIST_MAX).await?;
                NOUN.list(global, items, &none)
            }
            Self::Unset { selector: target, yes } => unset(client, &tenant_path, target, yes).await,
        }
    }
}

/// Explains what is required for devices to stay connected after a failover.
fn failover_advice(gateway: &Value) -> String {
    format!(
        "phone apps and site routers send only to {}, the endpoint in their configuration. For \
         failover to work for them, that address must move with the gateway: start both vrouters \
         with the same CVLAN_ENDPOINT, and move the address with VRRP or `vrouterd --on-active`. \
         Otherwise devices behind NAT stay offline until the gateway fails back to the vrouter \
         with that address, once it has been stable for a minute. Their DNS queries go to the \
         other vrouter meanwhile: open the backup DNS port that `cvlanctl gateway get` shows",
        text(gateway, "endpoint")
    )
}

async fn unset(
    mut client: Client,
    tenant_path: &str,
    target: GatewayTarget,
    yes: bool,
) -> Result<(), Failure> {
    let (cvlan, path) = target.path(&mut client, tenant_path).await?;
    let consequences = Consequences::of(&mut client, &path).await?;
    consequences.warn();
    confirm(&format!("remove the gateway of CVLAN {cvlan}"), yes)?;
    client.delete(&path).await?;
    print_message(&format!(
        "deleted the gateway of CVLAN {cvlan}{}",
        consequences.summary_suffix("")
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_is_ready_once_all_its_vrouters_have_the_key() {
        for (gateway, wanted) in [
            (json!({"vrouters": ["a", "b"]}), "waits for its vrouter"),
            (json!({"nodeId": "n", "vrouters": ["a"]}), "ready"),
            (json!({"nodeId": "n", "vrouters": ["a", "b"]}), "second vrouter waits for the key"),
            (json!({"nodeId": "n", "vrouters": ["a", "b"], "standbyReady": true}), "ready"),
            (json!({"nodeId": "n", "fault": {"code": "node_offline"}}), "offline"),
            (json!({"nodeId": "n", "fault": {"code": "port_taken"}}), "offline, port taken"),
            (
                json!({"nodeId": "n", "vrouters": ["a", "b"], "standbyReady": true, "standbyFault": {"code": "vrouter_offline"}}),
                "ready, second vrouter offline",
            ),
        ] {
            assert_eq!(state(&gateway), wanted, "{gateway}");
        }
    }

    #[test]
    fn device_list_is_truncated() {
        let names: Vec<_> = (0..30).map(|n| format!("d{n}")).collect();
        for (gateway, wanted) in [
            (json!({"devices": [], "deviceCount": 0}), ""),
            (json!({"devices": ["phone", "tv"], "deviceCount": 2}), "phone, tv"),
        ] {
            assert_eq!(devices(&gateway), wanted);
        }
        let many = devices(&json!({"devices": names, "deviceCount": 1030}));
        assert!(many.starts_with("d0, d1, ") && many.ends_with("d19, 1010 more"), "{many}");
    }
}
