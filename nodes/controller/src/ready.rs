//! `cvlan-api ready`: asks the local controller whether it is ready.

use anyhow::Context;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints the response of `/readyz`, and fails unless the controller is ready.
pub async fn check(mut metrics: SocketAddr) -> anyhow::Result<ExitCode> {
    // `[::]` accepts IPv4 too, and many containers have no `::1`.
    if metrics.ip().is_unspecified() {
        metrics.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    // The client requires a crypto provider, even for plain HTTP.
    let _ = cvlan_runtime::base::tls::crypto_provider().install_default();
    // By default the client loads the system's CA certificates, and fails on a system without them.
    let client = reqwest::Client::builder().tls_certs_only([]);
    let client = client.no_proxy().timeout(RESPONSE_TIMEOUT).build()?;
    let request = async {
        let response = client.get(format!("http://{metrics}/readyz")).send().await?;
        let is_ready = response.status().is_success();
        Ok::<_, reqwest::Error>((is_ready, response.text().await?))
    };
    let (is_ready, text) = request.await.with_context(|| {
        format!("no controller is responding at {metrics}; check that cvlan-api is running")
    })?;
    print!("{text}");
    Ok(if is_ready { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
