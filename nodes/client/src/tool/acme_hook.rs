//! `cvlancli acme-hook`: publishes the DNS-01 challenge of certbot or lego. Those programs keep the private key, and renew.

use crate::ctrl::CtrlRequest;
use crate::ctrl::acme_challenge::{ChallengeAttempt, ChallengeOutcome};
use crate::ctrl::status::{DaemonLocation, NotPermitted};
use anyhow::{Context, Result, bail};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Outlasts an election and a restart of the agent. A renewal timer may also fire while the machine boots.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(45);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  sudo certbot certonly --manual --preferred-challenges dns \\
      --manual-auth-hook 'cvlancli acme-hook' -d wiki.vpn.example.net
  sudo cvlancli acme-hook present _acme-challenge.wiki.vpn.example.net. VALUE

Your ACME client calls this command to publish a DNS-01 challenge. Use it as certbot's
--manual-auth-hook, or call it from the script of lego's DNS provider `exec`.
Run the ACME client as root. The command prints nothing on success.

The certificate's name must be in the tenant's public DNS zone. An administrator first points
that name at this machine, here `web`:
  cvlanctl name add wiki.vpn.example.net --to web

A challenge expires after 10 minutes, so you need no cleanup hook.")]
pub struct AcmeHook {
    /// As lego passes them: `present NAME VALUE` or `cleanup`. certbot needs no arguments
    // A value may begin with a hyphen.
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Returns `None` for a cleanup.
fn parse(
    arguments: &[String],
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<ChallengeAttempt>> {
    let (name, value) = match arguments {
        [verb, ..] if verb == "cleanup" => return Ok(None),
        [verb, name, value] if verb == "present" => (name.clone(), value.clone()),
        [] if variable("CERTBOT_TOKEN").is_some() => {
            bail!("certbot has chosen an HTTP challenge; add --preferred-challenges dns")
        }
        [] => match (variable("CERTBOT_DOMAIN"), variable("CERTBOT_VALIDATION")) {
            (Some(domain), Some(value)) => {
                (format!("_acme-challenge.{}", domain.trim_start_matches("*.")), value)
            }
            _ => bail!(
                "no ACME challenge was given; run this command as a hook of certbot \
                 or lego, as `cvlancli acme-hook --help` shows"
            ),
        },
        _ => bail!("expected `present NAME VALUE` or `cleanup`; with lego, do not set EXEC_MODE"),
    };
    Ok(Some(ChallengeAttempt { name, value, earlier: 0 }))
}

pub async fn run(daemon: &DaemonLocation, hook: &AcmeHook) -> Result<()> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let Some(mut attempt) = parse(&hook.arguments, variable)? else { return Ok(()) };
    daemon.ctrl_socket().context("cannot find this machine's agent; run the command with sudo")?;
    let deadline = Instant::now() + PUBLISH_TIMEOUT;
    loop {
        let cause = match daemon.request(CtrlRequest::AcmeChallenge(attempt.clone())).await {
            Ok(Some(ChallengeOutcome::Published)) => return Ok(()),
            Ok(Some(ChallengeOutcome::Refused(cause))) => bail!(cause),
            Ok(Some(ChallengeOutcome::Failed(cause))) => cause,
            Ok(None) => "cvlan-ctrl does not respond; run this command on the machine that \
                 the DNS name points to, and see `cvlancli status`"
                .to_owned(),
            Err(error) if error.is::<NotPermitted>() => return Err(error),
            // The daemon is starting or stopping.
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            bail!("cannot publish the ACME challenge for {}: {cause}", attempt.name);
        }
        attempt.earlier += 1;
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Cli {
        #[arg(short, long)]
        output: Option<String>,
        #[command(flatten)]
        hook: AcmeHook,
    }

    #[test]
    fn the_challenge_comes_from_legos_arguments_or_certbots_variables() {
        let certbot = "CERTBOT_DOMAIN=a.example CERTBOT_VALIDATION=v";
        for (arguments, variables, expected) in [
            ("", certbot, "_acme-challenge.a.example v"),
            ("", "CERTBOT_DOMAIN=*.a.example CERTBOT_VALIDATION=v", "_acme-challenge.a.example v"),
            ("present _acme-challenge.b.example. -oh", certbot, "_acme-challenge.b.example. -oh"),
            ("present n --output", "", "n --output"),
            ("cleanup n v", certbot, "nothing"),
            (
                "",
                "CERTBOT_TOKEN=t CERTBOT_DOMAIN=a CERTBOT_VALIDATION=v",
                "--preferred-challenges dns",
            ),
            ("", "CERTBOT_DOMAIN=a", "--help"),
            ("present -- a.example token authorization", "", "EXEC_MODE"),
        ] {
            let cli = Cli::parse_from(["hook"].into_iter().chain(arguments.split_whitespace()));
            let variable = |name: &str| {
                let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
                pairs.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
            };
            let found = match parse(&cli.hook.arguments, variable) {
                Ok(Some(attempt)) => format!("{} {}", attempt.name, attempt.value),
                Ok(None) => "nothing".to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(expected), "{arguments} {variables}: {found}");
        }
    }
}
