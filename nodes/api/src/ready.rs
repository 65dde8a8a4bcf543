//! `cvlan-api ready`: asks the controller that runs beside this process whether it is ready.

use anyhow::Context;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

/// An answer must be there within this.
const ANSWER_TIME: Duration = Duration::from_secs(3);

/// Prints the answer of `/readyz`; failure unless that is "ready".
pub async fn check(mut metrics: SocketAddr) -> anyhow::Result<ExitCode> {
    match metrics.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => metrics.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => metrics.set_ip(Ipv6Addr::LOCALHOST.into()),
        IpAddr::V4(_) | IpAddr::V6(_) => {}
    }
    // The client wants one, although it speaks plain HTTP here.
    let _ = cvlan_api::base::tls::crypto_provider().install_default();
    let client = reqwest::Client::builder().no_proxy().timeout(ANSWER_TIME).build()?;
    let asked = async {
        let answer = client.get(format!("http://{metrics}/readyz")).send().await?;
        let is_ready = answer.status().is_success();
        Ok::<_, reqwest::Error>((is_ready, answer.text().await?))
    };
    let (is_ready, text) =
        asked.await.with_context(|| format!("no controller answers at {metrics}"))?;
    print!("{text}");
    Ok(if is_ready { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
