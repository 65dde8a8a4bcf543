//! Selects a command's controller from flags, variables and saved contexts.
//!
//! The first match wins:
//! 1. the context that `--context` or `CVLAN_CONTEXT` names;
//! 2. the current context, if `CVLAN_URL` is unset or names that context's controllers;
//! 3. `CVLAN_URL` and `CVLAN_CA_PIN` alone. Nothing is saved.
//!
//! Invariant: a saved context is used whole or not at all, so its session never reaches a URL or a
//! CA that only a variable names.

use crate::Global;
use crate::api::context_store::{Context, Store, URLS_MAX, validate_url};
use crate::api::tls::parse_pin;
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_core::api_key::api_key_parse;
use cvlan_core::name::clean_pasted_secret;
use cvlan_link::tls::format_pin;

/// Where a client's context came from.
pub enum Origin {
    /// The context with this name in the store, to which changes are written back.
    Saved(Store, String),
    /// `CVLAN_URL` and `CVLAN_CA_PIN`.
    Variables,
    /// The arguments of a command such as `login`.
    Arguments,
}

/// Returns a variable without surrounding spaces. An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?.to_string_lossy().trim().to_owned();
    Some(value).filter(|value| !value.is_empty())
}

fn in_variable(name: &str, failure: Failure) -> Failure {
    Failure { detail: format!("{name}: {}", failure.detail), ..failure }
}

/// Returns the key in `CVLAN_API_KEY`, or an empty string if it is unset.
pub fn api_key_from_env() -> Result<String, Failure> {
    let key = clean_pasted_secret(&variable("CVLAN_API_KEY").unwrap_or_default());
    if !key.is_empty() {
        api_key_parse(&key).map_err(|refused| {
            Failure::usage(format!("CVLAN_API_KEY: {refused}")).hint(
                "create a key with `cvlanctl api-key create`, or unset the variable to use \
                     your session",
            )
        })?;
    }
    Ok(key)
}

/// Returns `CVLAN_TENANT`, which takes the place of a context's default tenant.
pub fn tenant_from_env() -> Option<String> {
    variable("CVLAN_TENANT")
}

/// Warns if `CVLAN_TENANT` hides the default tenant that a command has just saved.
pub fn warn_if_tenant_overridden(saved: &str) {
    if let Some(tenant) = tenant_from_env().filter(|tenant| tenant != saved) {
        print_message(&format!(
            "warning: while CVLAN_TENANT is set, commands use the tenant {tenant:?}; unset it \
             to use the saved default"
        ));
    }
}

/// Returns the controllers in `CVLAN_URL` as a context without a session. Its pin may be empty.
fn context_from_env() -> Result<Option<Context>, Failure> {
    let Some(list) = variable("CVLAN_URL") else { return Ok(None) };
    let urls: Result<Vec<_>, _> = list.split(',').map(validate_url).collect();
    let mut urls = urls.map_err(|failure| in_variable("CVLAN_URL", failure))?;
    if urls.len() > URLS_MAX {
        let count = urls.len();
        return Err(Failure::usage(format!("CVLAN_URL has {count} URLs; the limit is {URLS_MAX}")));
    }
    let pin = variable("CVLAN_CA_PIN").map(|pin| parse_pin(&pin)).transpose();
    let pin = pin.map_err(|failure| in_variable("CVLAN_CA_PIN", failure))?;
    let ca_pin = pin.as_ref().map(format_pin).unwrap_or_default();
    Ok(Some(Context { url: urls.remove(0), urls, ca_pin, ..Context::default() }))
}

/// Returns true if the saved context has every URL of the variables, and their pin if they have one.
fn covers(saved: &Context, variables: &Context) -> bool {
    let mut urls = variables.urls.iter().chain([&variables.url]);
    urls.all(|url| *url == saved.url || saved.urls.contains(url))
        && (variables.ca_pin.is_empty() || variables.ca_pin.eq_ignore_ascii_case(&saved.ca_pin))
}

/// Returns true if `CVLAN_URL` keeps commands from using this context as the current one.
pub fn overrides(saved: &Context) -> bool {
    !context_from_env().is_ok_and(|found| found.is_none_or(|found| covers(saved, &found)))
}

/// Returns the context that a command uses.
pub fn select_context(global: &Global) -> Result<(Context, Origin), Failure> {
    let variables = if global.context.is_some() { None } else { context_from_env()? };
    match (saved_context(global), variables) {
        (saved, None) => saved,
        (Ok(saved), Some(variables)) if covers(&saved.0, &variables) => Ok(saved),
        // A job may have no home directory, or one that it cannot read.
        (Ok(_) | Err(_), Some(variables)) => Ok((variables, Origin::Variables)),
    }
}

fn saved_context(global: &Global) -> Result<(Context, Origin), Failure> {
    let has_key = global.context.is_none() && variable("CVLAN_API_KEY").is_some();
    let set_url = "set CVLAN_URL=https://HOST:8443 and CVLAN_CA_PIN=sha256:…";
    let store = Store::from_env().map_err(|e| if has_key { e.hint(set_url) } else { e })?;
    let contexts = store.read()?;
    let name = global.context.clone().unwrap_or_else(|| contexts.current.clone());
    match contexts.contexts.get(&name) {
        Some(context) => Ok((context.clone(), Origin::Saved(store, name))),
        None if !name.is_empty() => Err(contexts.not_found(&name)),
        None if has_key => {
            let detail = "CVLAN_API_KEY is set, but CVLAN_URL is not, and no context exists";
            Err(Failure::new("not_logged_in", detail).hint(set_url))
        }
        None => Err(Failure::new("not_logged_in", "no context exists yet").hint(
            "log in first: cvlanctl login URL --ca-pin sha256:… (cvlan-api prints this command \
             at startup); in a script, set CVLAN_URL, CVLAN_CA_PIN and CVLAN_API_KEY",
        )),
    }
}

impl Origin {
    /// Returns the error for a request that has neither a session nor an API key.
    pub fn credentials_missing(&self) -> Failure {
        let name = match self {
            Self::Saved(_, name) => name.as_str(),
            Self::Arguments => "",
            Self::Variables => {
                let detail = "CVLAN_URL is set, but CVLAN_API_KEY is not";
                return Failure::new("not_logged_in", detail)
                    .hint("set CVLAN_API_KEY, or unset CVLAN_URL to use the current context");
            }
        };
        Failure::new("not_logged_in", format!("context {name:?} is logged out"))
            .hint("cvlanctl login")
    }

    /// Makes a connection error name the variable to correct, if variables selected the controller.
    pub fn explain_connection_failure(&self, context: &Context, failure: Failure) -> Failure {
        match (self, failure.code.as_str()) {
            (Self::Variables, "ca_pin_mismatch") if context.ca_pin.is_empty() => {
                let detail = format!(
                    "CVLAN_CA_PIN is not set, and this system does not trust the certificate of {}",
                    context.url
                );
                Failure { detail, ..failure }
                    .hint("set CVLAN_CA_PIN to the pin that cvlan-api prints at startup")
            }
            (Self::Variables, "ca_pin_mismatch") => failure.hint(
                "compare CVLAN_CA_PIN with the pin that cvlan-api prints at startup, and check CVLAN_URL",
            ),
            (Self::Variables, "unreachable" | "tls") => failure.hint(
                "check that cvlan-api is running, and that CVLAN_URL has its API port, by default 8443",
            ),
            _ => failure,
        }
    }
}
