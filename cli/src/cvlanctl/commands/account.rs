//! Commands for the caller's own account: `login`, `logout` and `passwd`.

use crate::Global;
use crate::api::client::{Client, api_key_from_env, parse_pin};
use crate::api::context_store::{Context, Store};
use crate::failure::Failure;
use crate::output::print::{self, print_message, text};
use crate::output::prompt;
use clap::Args;
use cvlan_core::name::clean_pasted_secret;
use serde_json::{Value, json};

/// `cvlanctl login`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl login https://127.0.0.1:8443 --ca-pin sha256:…  printed by cvlan-api
  cvlanctl login https://c.example:8443 --ca-pin sha256:… -t acme --name ada
  cvlanctl login                                           the current context
  cvlanctl login --password-stdin < password.txt           or CVLAN_PASSWORD

Scripts need no password: if CVLAN_API_KEY is set, commands use that API key, and login only \
saves the controller.
The pin is the SHA-256 of the CA's key. It is verified on every connection; this cannot be disabled.")]
pub struct Login {
    /// https://HOST:PORT of the controller [default: from the context]
    url: Option<String>,
    /// Fingerprint of the controller's CA key, as printed by cvlan-api
    #[arg(long, value_name = "sha256:HEX")]
    ca_pin: Option<String>,
    /// Your login name [default: from the context, otherwise admin]
    #[arg(long, alias = "user")]
    name: Option<String>,
    /// Read the password from the first line of stdin
    #[arg(long)]
    password_stdin: bool,
}

impl Login {
    /// Logs in and makes the context the current one.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let store = Store::from_env()?;
        let contexts = store.read()?;
        let url = self.url.as_deref().map(validate_url).transpose()?;
        let requested_name = match (&global.context, &url) {
            (Some(name), _) => name.clone(),
            (None, Some(url)) => context_name(url, global.tenant.as_deref().unwrap_or_default()),
            (None, None) => contexts.current.clone(),
        };
        let existing = contexts.contexts.get(&requested_name).cloned();
        let saved = existing.clone().unwrap_or_default();
        let Some(url) = url.or_else(|| existing.as_ref().map(|k| k.url.clone())) else {
            let message = global.with_login_context(
                "no controller specified: cvlanctl login https://HOST:8443 --ca-pin sha256:…",
            );
            return Err(
                Failure::usage(message).hint("cvlan-api prints the login command at startup")
            );
        };
        let same = url == saved.url || saved.urls.contains(&url);
        let Some(pin) = self
            .ca_pin
            .as_deref()
            .map(clean_pasted_secret)
            .or_else(|| Some(saved.ca_pin.clone()).filter(|p| same && !p.is_empty()))
        else {
            return Err(Failure::usage(
                "the first login to a controller requires --ca-pin sha256:…",
            )
            .hint("cvlan-api prints the pin at startup; there is no trust on first use"));
        };
        parse_pin(&pin)?;
        let reuse = |text: &str| Some(text.to_owned()).filter(|t| same && !t.is_empty());
        let api_key = self.api_key()?;
        let is_user = api_key.is_empty();
        let default_user = if is_user { "admin" } else { "" };
        let user = self
            .name
            .clone()
            .or_else(|| reuse(&saved.user))
            .unwrap_or_else(|| default_user.to_owned());
        let tenant_path = global.tenant.clone().or_else(|| reuse(&saved.home)).unwrap_or_default();

        // Keep the other controller URLs if this is the same cluster. A login with an API key also
        // keeps the user's session.
        let is_known = same && pin == saved.ca_pin;
        let before = if is_known && !is_user { saved.clone() } else { Context::default() };
        let others = [saved.url].into_iter().chain(saved.urls).filter(|other| *other != url);
        let urls = if is_known { others.collect() } else { Vec::new() };
        let new_context = Context {
            url,
            urls,
            ca_pin: pin,
            user: user.clone(),
            home: tenant_path.clone(),
            checkpoint: String::new(),
            ..before
        };
        let mut client = Client::for_context(new_context, global)?.with_api_key(api_key);
        let me = if is_user {
            client.check_connection().await?;
            let password = self.password(&user).await?;
            let response = client.login(&user, &password, &tenant_path).await?;
            response.get("user").cloned().unwrap_or_default()
        } else {
            client.get("/me").await?
        };
        if text(&me, "tenantId").is_empty() {
            // Discover the other controllers. Not every user may read the cluster status.
            let cluster = client.get("/cluster").await.unwrap_or_default();
            client.save_member_urls(&[cluster])?;
        }
        let mut context = client.context;
        context.tenant = if tenant_path.is_empty() {
            reuse(&saved.tenant).unwrap_or_default()
        } else {
            tenant_path
        };
        let who = if is_user { user } else { format!("API key {}", text(&me, "name")) };
        let (role, url) = (text(&me, "role"), context.url.clone());
        store.change(|contexts| {
            contexts.contexts.insert(requested_name.clone(), context);
            contexts.current.clone_from(&requested_name);
            Ok(())
        })?;
        print_message(&format!(
            "logged in to {url} as {who} ({role}); current context is {requested_name:?}"
        ));
        if is_user && api_key_from_env() != Ok(String::new()) {
            print_message(
                "warning: while CVLAN_API_KEY is set, commands use that key instead of this \
                 session",
            );
        }
        Ok(())
    }

    /// Returns the API key from the environment, unless the arguments imply a user login.
    fn api_key(&self) -> Result<String, Failure> {
        let is_user = self.name.is_some() || self.password_stdin || password_from_env().is_some();
        if is_user { Ok(String::new()) } else { api_key_from_env() }
    }

    async fn password(&self, user: &str) -> Result<String, Failure> {
        if self.password_stdin {
            let [password] = prompt::stdin_lines()?;
            return Ok(password);
        }
        match password_from_env() {
            Some(password) => Ok(password),
            None => prompt::password(&format!("Password for {user}")).await,
        }
    }
}

/// Returns `CVLAN_PASSWORD` if it is set and not empty.
fn password_from_env() -> Option<String> {
    std::env::var("CVLAN_PASSWORD").ok().filter(|password| !password.is_empty())
}

/// Validates and normalises a controller URL: `https://HOST[:PORT]`, without a path.
fn validate_url(text: &str) -> Result<String, Failure> {
    let invalid = |why: &str| {
        Err(Failure::usage(format!("{text:?} is not a valid controller URL: {why}"))
            .hint("https://HOST:8443"))
    };
    let url = text.trim().trim_end_matches('/');
    let Some((scheme, authority)) = url.split_once("://") else {
        return invalid("it must start with https://");
    };
    if !scheme.eq_ignore_ascii_case("https") {
        return invalid("it must start with https://");
    }
    if authority.is_empty() || authority.contains(['/', '?', '#', '@', ' ']) {
        return invalid("it must contain only a host and a port");
    }
    match reqwest::Url::parse(url) {
        Ok(parsed) if parsed.has_host() => Ok(format!("https://{}", authority.to_lowercase())),
        Ok(_) => invalid("it has no host"),
        Err(e) => invalid(&e.to_string()),
    }
}

fn context_name(url: &str, tenant: &str) -> String {
    let host = url.strip_prefix("https://").unwrap_or(url);
    if tenant.is_empty() { host.to_owned() } else { format!("{tenant}@{host}") }
}

/// `cvlanctl logout`
pub async fn logout(global: &Global) -> Result<(), Failure> {
    let mut client = Client::open(global)?;
    client.logout().await?;
    print_message(&format!(
        "logged out of {}; {}",
        client.context.url,
        global.with_login_context("run `cvlanctl login` to log in again")
    ));
    Ok(())
}

/// `cvlanctl passwd`
#[derive(Args)]
#[command(
    after_help = "Changing the password revokes all your sessions; this context gets a new one."
)]
pub struct Passwd {
    /// Read two lines from stdin: the old password, then the new one
    #[arg(long)]
    password_stdin: bool,
}

impl Passwd {
    /// Changes the caller's password and starts a new session.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut client = Client::open(global)?;
        let me: Value = client.get("/me").await?;
        if me.get("apiKey") == Some(&Value::Bool(true)) {
            return Err(Failure::usage("CVLAN_API_KEY is set, and an API key has no password")
                .hint("unset CVLAN_API_KEY to change your own password"));
        }
        let user = text(&me, "name");
        let (old, new) = if self.password_stdin {
            let [old, new] = prompt::stdin_lines()?;
            prompt::check_encoding(&new)?;
            (old, new)
        } else {
            (
                prompt::password(&format!("Old password for {user}")).await?,
                prompt::new_password(&user).await?,
            )
        };
        // Known limit: if the response is lost, this reports an expired session although the new
        // password may be in effect.
        client.post("/me/password", Some(json!({"oldPassword": old, "newPassword": new}))).await?;
        let tenant_path = client.context.home.clone();
        client.login(&user, &new, &tenant_path).await?;
        print_message(&format!(
            "changed the password of {}; all other sessions are revoked",
            print::sanitize(&user)
        ));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_must_be_https_host_and_port() {
        for (text, wanted) in [
            ("https://127.0.0.1:8443", Some("https://127.0.0.1:8443")),
            ("https://c.example/", Some("https://c.example")),
            (" HTTPS://C.example:8443 ", Some("https://c.example:8443")),
            ("https://[::1]:8443", Some("https://[::1]:8443")),
            ("http://c.example", None),
            ("c.example:8443", None),
            ("https://", None),
            ("https://c/x", None),
            ("https://u@c", None),
            ("https://c:99999", None),
        ] {
            assert_eq!(validate_url(text).ok().as_deref(), wanted, "{text}");
        }
    }

    #[test]
    fn context_is_named_after_host_and_tenant() {
        assert_eq!(context_name("https://c:8443", ""), "c:8443");
        assert_eq!(context_name("https://c:8443", "acme"), "acme@c:8443");
    }
}
