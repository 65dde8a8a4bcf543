//! `cvlan-api test-webhooks`: sends a test message to each webhook. It needs no running controller.

use cvlan_runtime::service::sinks::{Target, webhook};
use std::process::ExitCode;

pub async fn run(sinks: &[Target]) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        sinks.iter().any(|sink| sink.webhook().is_some()),
        "no webhook is configured (hint: add --sink webhook+https://URL, or --config FILE)"
    );
    let mut code = ExitCode::SUCCESS;
    for (sink, number) in sinks.iter().zip(1..) {
        let Some(settings) = sink.webhook() else { continue };
        let note = if settings.secret_file.is_some() { "" } else { " (unsigned)" };
        match webhook::send_test(settings).await {
            Ok(()) => println!("sink {number} {}: delivered{note}", sink.redacted()),
            Err(why) => {
                eprintln!("sink {number} {}: {why}{note}", sink.redacted());
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}
