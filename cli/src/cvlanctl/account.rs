//! Commands for the caller's own account: `login`, `logout` and `passwd`.

use crate::Global;
use crate::client::{Client, api_key_of_environment, pin_parse};
use crate::context_store::{Context, Store};
use crate::failure::Failure;
use crate::print::{self, talk, text};
use crate::prompt;
use clap::Args;
use cvlan_core::name::secret_pasted;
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
        let store = Store::of_environment()?;
        let contexts = store.read()?;
        let url = self.url.as_deref().map(url_check).transpose()?;
        let asked = match (&global.context, &url) {
            (Some(name), _) => name.clone(),
            (None, Some(url)) => context_name(url, global.tenant.as_deref().unwrap_or_default()),
            (None, None) => contexts.current.clone(),
        };
        let known = contexts.contexts.get(&asked).cloned();
        let again = known.clone().unwrap_or_default();
        let Some(url) = url.or_else(|| known.as_ref().map(|k| k.url.clone())) else {
            let which = global
                .again("no controller specified: cvlanctl login https://HOST:8443 --ca-pin sha256:…");
            return Err(Failure::usage(which).hint("cvlan-api prints the login command at startup"));
        };
        let same = url == again.url || again.urls.contains(&url);
        let Some(pin) = self
            .ca_pin
            .as_deref()
            .map(secret_pasted)
            .or_else(|| Some(again.ca_pin.clone()).filter(|p| same && !p.is_empty()))
        else {
            return Err(Failure::usage(
                "the first login to a controller requires --ca-pin sha256:…",
            )
            .hint("cvlan-api prints the pin at startup; there is no trust on first use"));
        };
        pin_parse(&pin)?;
        let kept = |text: &str| Some(text.to_owned()).filter(|t| same && !t.is_empty());
        let api_key = self.api_key()?;
        let is_user = api_key.is_empty();
        let usual = if is_user { "admin" } else { "" };
        let user =
            self.name.clone().or_else(|| kept(&again.user)).unwrap_or_else(|| usual.to_owned());
        let home = global.tenant.clone().or_else(|| kept(&again.home)).unwrap_or_default();

        // Keep the other controller URLs if this is the same cluster. A login with an API key also
        // keeps the user's session.
        let is_known = same && pin == again.ca_pin;
        let before = if is_known && !is_user { again.clone() } else { Context::default() };
        let others = [again.url].into_iter().chain(again.urls).filter(|other| *other != url);
        let urls = if is_known { others.collect() } else { Vec::new() };
        let fresh = Context {
            url,
            urls,
            ca_pin: pin,
            user: user.clone(),
            home: home.clone(),
            checkpoint: String::new(),
            ..before
        };
        let mut client = Client::at(fresh, global)?.with_api_key(api_key);
        let me = if is_user {
            client.reach().await?;
            let password = self.password(&user).await?;
            let answer = client.login(&user, &password, &home).await?;
            answer.get("user").cloned().unwrap_or_default()
        } else {
            client.get("/me").await?
        };
        if text(&me, "tenantId").is_empty() {
            // Discover the other controllers. Not every user may read the cluster status.
            let cluster = client.get("/cluster").await.unwrap_or_default();
            client.learn(&[cluster])?;
        }
        let mut context = client.context;
        context.tenant =
            if home.is_empty() { kept(&again.tenant).unwrap_or_default() } else { home };
        let who = if is_user { user } else { format!("API key {}", text(&me, "name")) };
        let (role, url) = (text(&me, "role"), context.url.clone());
        store.change(|contexts| {
            contexts.contexts.insert(asked.clone(), context);
            contexts.current.clone_from(&asked);
            Ok(())
        })?;
        talk(&format!(
            "logged in to {url} as {who} ({role}); current context is {asked:?}"
        ));
        if is_user && api_key_of_environment() != Ok(String::new()) {
            talk("warning: while CVLAN_API_KEY is set, commands use that key instead of this \
                 session");
        }
        Ok(())
    }

    /// Returns the API key from the environment, unless the arguments imply a user login.
    fn api_key(&self) -> Result<String, Failure> {
        let is_user = self.name.is_some() || self.password_stdin || password_given().is_some();
        if is_user { Ok(String::new()) } else { api_key_of_environment() }
    }

    async fn password(&self, user: &str) -> Result<String, Failure> {
        if self.password_stdin {
            let [password] = prompt::stdin_lines()?;
            return Ok(password);
        }
        match password_given() {
            Some(password) => Ok(password),
            None => prompt::password(&format!("Password for {user}")).await,
        }
    }
}

/// Returns `CVLAN_PASSWORD` if it is set and not empty.
fn password_given() -> Option<String> {
    std::env::var("CVLAN_PASSWORD").ok().filter(|password| !password.is_empty())
}

/// Validates and normalises a controller URL: `https://HOST[:PORT]`, without a path.
fn url_check(text: &str) -> Result<String, Failure> {
    let wrong = |why: &str| {
        Err(Failure::usage(format!("{text:?} is not a valid controller URL: {why}"))
            .hint("https://HOST:8443"))
    };
    let url = text.trim().trim_end_matches('/');
    let Some((scheme, authority)) = url.split_once("://") else {
        return wrong("it must start with https://");
    };
    if !scheme.eq_ignore_ascii_case("https") {
        return wrong("it must start with https://");
    }
    if authority.is_empty() || authority.contains(['/', '?', '#', '@', ' ']) {
        return wrong("it must contain only a host and a port");
    }
    match reqwest::Url::parse(url) {
        Ok(parsed) if parsed.has_host() => Ok(format!("https://{}", authority.to_lowercase())),
        Ok(_) => wrong("it has no host"),
        Err(e) => wrong(&e.to_string()),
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
    talk(&format!(
        "logged out of {}; {}",
        client.context.url,
        global.again("run `cvlanctl login` to log in again")
    ));
    Ok(())
}

/// `cvlanctl passwd`
#[derive(Args)]
#[command(after_help = "Changing the password revokes all your sessions; this context gets a new one.")]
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
            prompt::encoding_check(&new)?;
            (old, new)
        } else {
            (
                prompt::password(&format!("Old password for {user}")).await?,
                prompt::password_new(&user).await?,
            )
        };
        // Known limit: if the response is lost, this reports an expired session although the new
        // password may be in effect.
        client.post("/me/password", Some(json!({"oldPassword": old, "newPassword": new}))).await?;
        let home = client.context.home.clone();
        client.login(&user, &new, &home).await?;
        talk(&format!(
            "changed the password of {}; all other sessions are revoked",
            print::plain(&user)
        ));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_https_host_and_port() {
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
            assert_eq!(url_check(text).ok().as_deref(), wanted, "{text}");
        }
    }

    #[test]
    fn a_context_is_named_after_where_and_whose() {
        assert_eq!(context_name("https://c:8443", ""), "c:8443");
        assert_eq!(context_name("https://c:8443", "acme"), "acme@c:8443");
    }
}
