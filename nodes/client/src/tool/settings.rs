//! `cvlancli config`: shows the daemons' settings.

use super::{Format, print, print_json, table};
use crate::ctrl::CtrlRequest;
use crate::ctrl::status::DaemonLocation;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_link::local::Client;
use cvlan_link::store::Store;
use std::collections::BTreeMap;

/// Prints the settings of both daemons, and the controllers that the machine knows.
pub async fn show(daemon: &DaemonLocation, format: Format) -> anyhow::Result<()> {
    let mut all = Vec::new();
    match daemon.request::<Vec<(String, String)>>(CtrlRequest::Settings).await? {
        Some(settings) => all.extend(settings),
        None => eprintln!("cvlan-ctrl is not responding; its settings are not shown"),
    }
    let socket = daemon.cvland_socket()?;
    match async { Client::connect(&socket).await?.status().await }.await {
        Ok(cvland) => {
            all.push(("ifname".to_owned(), cvland.ifname));
            all.push(("listen-port".to_owned(), cvland.listen_port.to_string()));
            all.push(("wireguard-key".to_owned(), BASE64.encode(cvland.public_key)));
        }
        Err(error) => eprintln!("cvland: {error}; its settings are not shown"),
    }
    if let Some(store) = Store::open_read_only(&daemon.state_dir)? {
        all.push(("controllers".to_owned(), store.urls()?.join(",")));
    }
    match format {
        Format::Json => print_json(&all.into_iter().collect::<BTreeMap<_, _>>()),
        Format::Table => {
            print(&table(
                &all.into_iter().map(|(name, value)| vec![name, value]).collect::<Vec<_>>(),
            ));
            Ok(())
        }
    }
}
