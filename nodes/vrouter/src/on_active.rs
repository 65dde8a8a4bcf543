//! Runs the `--on-active` and `--on-standby` hooks, which move an address to or from this machine,
//! for example with VRRP or a cloud API.

use cvlan_proto::v1::VRouterGateway;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

const HOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the hook of `flag` for a gateway that has changed its role.
pub(crate) async fn run(
    flag: &str,
    command: &str,
    gateway: &VRouterGateway,
    port: u16,
) -> Result<(), String> {
    let result = run_within(HOOK_TIMEOUT, command, gateway, port).await;
    result.map_err(|reason| format!("{flag} {command:?}: {reason}"))
}

async fn run_within(
    limit: Duration,
    command: &str,
    gateway: &VRouterGateway,
    port: u16,
) -> Result<(), String> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).stdin(Stdio::null()).kill_on_drop(true);
    shell.env("CVLAN_GATEWAY", format!("{}/{}", gateway.tenant, gateway.cvlan));
    shell.env("CVLAN_GATEWAY_NUMBER", gateway.number.to_string());
    shell.env("CVLAN_GATEWAY_PORT", port.to_string());
    // Do not leak the join token to the hook.
    shell.env_remove("CVLAN_JOIN_TOKEN");
    let reason = match timeout(limit, shell.status()).await {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => format!("failed with {status}"),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {} s and was killed", limit.as_secs()),
    };
    Err(reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_testkit::TEST_TIMEOUT;

    #[tokio::test]
    async fn hook_gets_gateway_variables_and_failures_are_reported() {
        let gateway = VRouterGateway {
            tenant: "acme".into(),
            cvlan: "office".into(),
            number: 3,
            ..VRouterGateway::default()
        };
        let knows = r#"test "$CVLAN_GATEWAY $CVLAN_GATEWAY_NUMBER $CVLAN_GATEWAY_PORT" = "acme/office 3 7""#;
        for (command, limit, wanted) in [
            (knows, TEST_TIMEOUT, ""),
            ("exit 3", TEST_TIMEOUT, "exit status: 3"),
            ("exec sleep 600", Duration::from_secs(1), "timed out after 1 s"),
            ("/nowhere/command", TEST_TIMEOUT, "exit status: 127"),
        ] {
            let result = run_within(limit, command, &gateway, 7).await;
            let message = result.err().unwrap_or_default();
            assert!(
                message.contains(wanted) && message.is_empty() == wanted.is_empty(),
                "{message}"
            );
        }
    }
}
