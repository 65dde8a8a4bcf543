//! `cvlanctl login --sso`: the user logs in with a browser, which brings a grant back to this program (RFC 8252).
//!
//! Without a pin, no request is sent until the grant arrives. The browser verifies the controller's certificate, and the
//! CA's fingerprint comes with the grant.

use crate::Global;
use crate::api::client::Client;
use crate::api::context_store::Context;
use crate::api::parsed::Parsed;
use crate::api::path::{Query, encoded};
use crate::api::tls::parse_pin;
use crate::failure::Failure;
use crate::output::print::print_message;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cvlan_core::name::clean_pasted_secret;
use cvlan_link::loopback::Callback;
use cvlan_operations::{AuthProviderList, AuthRedeem, AuthStart, BASE, Operation};
use cvlan_proto::v1;
use sha2::{Digest as _, Sha256};
use std::env::var_os;
use std::io::{self, BufRead as _, Read as _};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The controller's time limit for a login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Maximum length of a pasted code.
const CODE_MAX: u64 = 32 << 10;

/// Logs in to the controller and tenant of `context`, at its provider or else the only one. An empty pin is filled in.
/// Returns the client with its session, and the response.
pub async fn login(
    mut context: Context,
    no_browser: bool,
    global: &Global,
) -> Result<(Client, Parsed<v1::LoginResponse>), Failure> {
    if !context.ca_pin.is_empty() {
        check_provider(&context, global).await?;
    }
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|e| {
        Failure::new("random", format!("cannot get random bytes from the system: {e}"))
    })?;
    let verifier = URL_SAFE_NO_PAD.encode(random);
    let link = start_url(&context, &verifier);
    // The browser of an SSH user cannot reach this machine's loopback.
    let (grant, pin) = match no_browser || var_os("SSH_CONNECTION").is_some() {
        true => read_pasted_grant(&link)?,
        false => receive_grant(&link).await?,
    };
    if context.ca_pin.is_empty() {
        context.ca_pin = pin;
    }
    let mut client = Client::for_context(context, global)?;
    let session = client.start_session(AuthRedeem, &v1::RedeemRequest { grant, verifier }).await?;
    let user = session.user.clone().unwrap_or_default();
    client.context.user = user.name;
    client.context.provider = user.provider.unwrap_or_default();
    Ok((client, session))
}

/// Reports a wrong name, or a controller that is too old, before a browser opens.
async fn check_provider(context: &Context, global: &Global) -> Result<(), Failure> {
    let providers = AuthProviderList.query("tenant", context.home.as_str());
    let list = Client::for_context(context.clone(), global)?.fetch(providers).await?;
    let names: Vec<_> = list.items.iter().map(|provider| provider.name.as_str()).collect();
    let hint = format!("use --provider with one of: {}", names.join(", "));
    match (names.len(), context.provider.as_str()) {
        (0, _) => Err(Failure::new("provider_not_found", "there is no identity provider")
            .hint("if your account belongs to a tenant, specify the tenant with -t")),
        (1, "") => Ok(()),
        (_, "") => {
            Err(Failure::new("provider_ambiguous", "there are several identity providers")
                .hint(hint))
        }
        (_, name) if names.contains(&name) => Ok(()),
        (_, name) => {
            Err(Failure::new("provider_not_found", format!("provider {name:?} not found"))
                .hint(hint))
        }
    }
}

fn start_url(context: &Context, verifier: &str) -> String {
    let mut url = format!(
        "{}{BASE}{}?challenge={}&utcOffset={}",
        context.url,
        AuthStart::ROUTE.path,
        URL_SAFE_NO_PAD.encode(Sha256::digest(verifier)),
        utc_offset_minutes().unwrap_or_default()
    );
    for (name, value) in [("tenant", &context.home), ("provider", &context.provider)] {
        if !value.is_empty() {
            url.push_str(&format!("&{name}={}", encoded(value)));
        }
    }
    url
}

/// The local time zone's offset. `date` provides it, because cvlanctl has no time zone database.
fn utc_offset_minutes() -> Option<i32> {
    let output = Command::new("date").arg("+%z").output().ok()?;
    let hhmm: i32 = String::from_utf8(output.stdout).ok()?.trim().parse().ok()?;
    Some(hhmm / 100 * 60 + hhmm % 100)
}

fn listener_failed(error: impl std::fmt::Display) -> Failure {
    Failure::new("login_failed", format!("{error:#}"))
}

/// Returns the grant and the CA's pin.
async fn receive_grant(link: &str) -> Result<(String, String), Failure> {
    let callback = Callback::listen().await.map_err(listener_failed)?;
    let link = format!("{link}&return={}&state={}", callback.port, callback.state);
    print_message("log in with a browser on this machine, or else use --no-browser:");
    print_message(&link);
    print_message("waiting for the browser; if it shows an error, press Ctrl-C");
    let opener = var_os("BROWSER").filter(|name| !name.is_empty()).unwrap_or("xdg-open".into());
    let mut command = Command::new(opener);
    // The user can also open the printed link.
    let _ =
        command.arg(&link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let uid = rustix::process::geteuid().as_raw();
    let received = tokio::time::timeout(LOGIN_TIMEOUT, callback.receive([uid; 2], ["grant", "ca"]));
    let [grant, pin] = received
        .await
        .map_err(|_| {
            Failure::new("login_expired", "the login did not finish within 10 minutes")
                .hint("the browser shows the cause; run the command again")
        })?
        .map_err(listener_failed)?;
    Ok((grant, pin))
}

fn read_pasted_grant(link: &str) -> Result<(String, String), Failure> {
    print_message("log in with a browser on any device:");
    print_message(&format!("{link}&return=paste"));
    print_message("then paste the code that it shows:");
    let mut code = String::new();
    io::stdin().lock().take(CODE_MAX).read_line(&mut code)?;
    let code = clean_pasted_secret(&code);
    let parts = code.split_once('.').filter(|(_, pin)| parse_pin(pin).is_ok());
    parts.map(|(grant, pin)| (grant.to_owned(), pin.to_owned())).ok_or_else(|| {
        Failure::usage("this is not a login code")
            .hint("run the command again, and copy the whole code")
    })
}
