//! The HTTP proxy for the controller's requests to ACME servers, step-ca, token issuers and event sinks.
//!
//! The variables are those of the agents: `CVLAN_PROXY`, or else `HTTPS_PROXY`, and `NO_PROXY`. Plain HTTP uses
//! `HTTP_PROXY`. Loopback addresses are always reached directly.

use reqwest::{Client, ClientBuilder, NoProxy, Proxy, Url};
use std::sync::LazyLock;

const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

static PROXIES: LazyLock<Result<Vec<Proxy>, String>> =
    LazyLock::new(|| read_proxies(|name| std::env::var(name).ok()));

/// The builder for every outgoing HTTP client. Fails if `CVLAN_PROXY` is invalid.
pub fn client_builder() -> Result<ClientBuilder, String> {
    PROXIES.clone().map(builder_with)
}

/// Text to append to the remedy for a failed connection; empty without a proxy.
pub fn remedy() -> &'static str {
    match PROXIES.as_ref().is_ok_and(Vec::is_empty) {
        true => "",
        false => " through its HTTP proxy, or else list the host in NO_PROXY",
    }
}

fn builder_with(proxies: Vec<Proxy>) -> ClientBuilder {
    proxies.into_iter().fold(Client::builder().no_proxy(), ClientBuilder::proxy)
}

fn read_proxies(variable: impl Fn(&str) -> Option<String>) -> Result<Vec<Proxy>, String> {
    let first = |names: &[&'static str]| {
        let mut values =
            names.iter().filter_map(|name| Some((*name, variable(name)?.trim().to_owned())));
        values.find(|(_, value)| !value.is_empty())
    };
    let (_, except) = first(&["NO_PROXY", "no_proxy"]).unwrap_or_default();
    let https = first(&["CVLAN_PROXY", "HTTPS_PROXY", "https_proxy"]);
    // reqwest applies `*` to host names, but not to addresses.
    if https.as_ref().is_some_and(|(_, value)| value == "none")
        || except.split(',').any(|host| host.trim() == "*")
    {
        return Ok(Vec::new());
    }
    let mut proxies = Vec::new();
    for (setting, is_https) in [(https, true), (first(&["HTTP_PROXY", "http_proxy"]), false)] {
        let Some((name, value)) = setting else { continue };
        let proxy = parse_url(&value)
            .and_then(|url| if is_https { Proxy::https(url) } else { Proxy::http(url) }.ok());
        // The value may contain a password.
        let invalid = || {
            format!(
                "{name} is not a valid proxy URL; use http://HOST:PORT or \
                 http://USER:PASSWORD@HOST:PORT, or set CVLAN_PROXY=none"
            )
        };
        match proxy {
            Some(proxy) => {
                proxies.push(proxy.no_proxy(NoProxy::from_string(&format!("{LOOPBACK},{except}"))))
            }
            None if name == "CVLAN_PROXY" => return Err(invalid()),
            // Other programs on the host may understand it.
            None => tracing::warn!("ignoring a proxy: {}", invalid()),
        }
    }
    Ok(proxies)
}

fn parse_url(value: &str) -> Option<Url> {
    let scheme = if value.contains("://") { "" } else { "http://" };
    Url::parse(&format!("{scheme}{value}")).ok().filter(|url| url.scheme() == "http")
}

#[cfg(test)]
mod tests {
    use crate::base::proxy::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn the_variables_decide_which_requests_use_the_proxy() {
        cvlan_testkit::install_tls_provider();
        for (variables, origin, is_proxied) in [
            ("", "https://ca.test", false),
            ("HTTPS_PROXY=http://@", "https://ca.test", true),
            ("https_proxy=@", "https://ca.test", true),
            ("HTTPS_PROXY=http://@", "http://ca.test", false),
            ("HTTP_PROXY=http://@", "http://ca.test", true),
            ("CVLAN_PROXY=http://@ HTTPS_PROXY=socks5://@", "https://ca.test", true),
            ("CVLAN_PROXY=none HTTPS_PROXY=http://@", "https://ca.test", false),
            ("HTTPS_PROXY=socks5://@", "https://ca.test", false),
            ("HTTPS_PROXY=http://@ NO_PROXY=a.example,.test", "https://ca.test", false),
            ("HTTPS_PROXY=http://@ NO_PROXY=a.example", "https://ca.test", true),
            ("HTTPS_PROXY=http://@ no_proxy=*", "https://ca.test", false),
            ("HTTPS_PROXY=http://@", "https://127.0.0.1", false),
        ] {
            let bind = || TcpListener::bind("127.0.0.1:0");
            let (proxy, server) = (bind().await.unwrap(), bind().await.unwrap());
            let (proxy_at, server_at) = (proxy.local_addr().unwrap(), server.local_addr().unwrap());
            let variable = |name: &str| {
                let value = variables
                    .split(' ')
                    .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
                Some(value.replace('@', &proxy_at.to_string()))
            };
            let builder = builder_with(read_proxies(variable).unwrap()).tls_certs_only([]);
            let client = builder.resolve("ca.test", server_at).build().unwrap();
            let reached_proxy = tokio::select! {
                _ = proxy.accept() => true,
                _ = server.accept() => false,
                failed = client.get(format!("{origin}:{}", server_at.port())).send() => panic!("{failed:?}"),
            };
            assert_eq!(reached_proxy, is_proxied, "{variables} {origin}");
        }
    }

    #[test]
    fn invalid_proxy_is_reported_without_its_password() {
        let variable =
            |name: &str| (name == "CVLAN_PROXY").then(|| "ftp://me:secret@proxy".to_owned());
        let error = read_proxies(variable).unwrap_err();
        assert!(error.starts_with("CVLAN_PROXY is not") && !error.contains("secret"), "{error}");
    }
}
