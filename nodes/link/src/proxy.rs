//! The optional HTTP proxy through which this machine reaches controllers and relays.
//!
//! ```text
//!  --proxy, CVLAN_PROXY ─► HTTPS_PROXY ─► none        the first that is set wins
//! ```
//! Connections use CONNECT (RFC 9110, section 9.3.6), so TLS is end to end and the proxy cannot
//! read them. Hosts in `NO_PROXY` and loopback addresses bypass the proxy.

use crate::https::RequestError;
use cvlan_base::name::sanitize_text;
use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use reqwest::Url;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The value that disables the proxy, overriding the environment.
const NONE: &str = "none";
/// Maximum length of the status line that is read.
const LINE_MAX: u64 = 512;

/// The process-wide proxy, shared by all connections.
static PROCESS_PROXY: OnceLock<Option<Proxy>> = OnceLock::new();

/// An invalid proxy setting. The message omits the value, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid proxy; use http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, and percent-encode \
     special characters in the password, such as # as %23; `none` disables the proxy"
)]
pub struct ProxyInvalid;

/// Sets the process-wide proxy. Call it before the first connection. `setting` is the value of
/// `--proxy`.
pub fn set(setting: Option<&str>) -> Result<(), ProxyInvalid> {
    let proxy = match setting.map(str::trim) {
        None | Some("") => from_env(),
        Some(setting) => Proxy::from_setting(setting)?,
    };
    // A second call changes nothing.
    let _ = PROCESS_PROXY.set(proxy);
    Ok(())
}

/// Returns the process-wide proxy, if there is one.
pub fn process_proxy() -> Option<&'static Proxy> {
    PROCESS_PROXY.get_or_init(from_env).as_ref()
}

fn from_env() -> Option<Proxy> {
    let url = variable(["HTTPS_PROXY", "https_proxy"]);
    if url.is_empty() {
        return None;
    }
    Proxy::from_setting(&url)
        .inspect_err(|error| tracing::warn!("ignoring HTTPS_PROXY: {error}"))
        .unwrap_or_default()
}

/// Returns the value of the first of these variables that is set.
fn variable(names: [&str; 2]) -> String {
    let values = names.into_iter().filter_map(|name| std::env::var(name).ok());
    values.map(|value| value.trim().to_owned()).find(|value| !value.is_empty()).unwrap_or_default()
}

/// An HTTP proxy. Displayed without credentials.
#[derive(Clone)]
pub struct Proxy {
    /// Without credentials.
    url: Url,
    credentials: Option<HeaderValue>,
    /// The hosts that it applies to.
    hosts: Arc<Matcher>,
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (host, port) = (self.url.host_str().unwrap_or_default(), port(&self.url));
        write!(f, "{host}:{port}")
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proxy({self})")
    }
}

impl Proxy {
    /// `except` lists the hosts that bypass the proxy, in the format of `NO_PROXY`.
    pub fn new(url: &str, except: &str) -> Result<Self, ProxyInvalid> {
        let all = Matcher::builder().https(url).build_strict().map_err(|_| ProxyInvalid)?;
        let any = Uri::from_static("https://controller.invalid");
        let found = all.intercept(&any).ok_or(ProxyInvalid)?;
        let credentials = found.basic_auth().cloned();
        let plain: Url = found.uri().to_string().parse().map_err(|_| ProxyInvalid)?;
        if plain.scheme() != "http" {
            return Err(ProxyInvalid);
        }
        let hosts = Matcher::builder().https(url).no(except);
        let hosts = hosts.build_strict().map_err(|_| ProxyInvalid)?;
        Ok(Self { url: plain, credentials, hosts: Arc::new(hosts) })
    }

    /// Parses a proxy setting. Returns `None` if it is empty or `none`.
    pub fn from_setting(setting: &str) -> Result<Option<Self>, ProxyInvalid> {
        match setting.trim() {
            "" | NONE => Ok(None),
            url => Self::new(url, &variable(["NO_PROXY", "no_proxy"])).map(Some),
        }
    }

    /// Returns the proxy of a daemon, given its environment in the format of `/proc/PID/environ`.
    pub fn from_environ(environment: &[u8]) -> Result<Option<Self>, ProxyInvalid> {
        let environment = String::from_utf8_lossy(environment);
        let first = |names: &[&str]| {
            let value = |name: &&str| {
                let mut entries = environment.split('\0');
                entries.find_map(|entry| entry.strip_prefix(*name)?.strip_prefix('='))
            };
            names.iter().filter_map(value).map(str::trim).find(|value| !value.is_empty())
        };
        match first(&["CVLAN_PROXY", "HTTPS_PROXY", "https_proxy"]) {
            None | Some(NONE) => Ok(None),
            Some(url) => {
                Self::new(url, first(&["NO_PROXY", "no_proxy"]).unwrap_or_default()).map(Some)
            }
        }
    }

    /// Returns the host and port.
    pub fn host(&self) -> (&str, u16) {
        (self.url.host_str().unwrap_or_default().trim_matches(['[', ']']), port(&self.url))
    }

    pub(crate) fn url(&self) -> &Url {
        &self.url
    }

    /// Returns true if connections to this URL go through the proxy.
    pub(crate) fn applies_to(&self, url: &Url) -> bool {
        let host = url.host_str().unwrap_or_default();
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_loopback = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
        let to = url.as_str().parse().ok().filter(|_| !is_loopback);
        to.is_some_and(|to: Uri| self.hosts.intercept(&to).is_some())
    }

    /// Converts it to a reqwest proxy.
    pub(crate) fn to_reqwest(&self) -> reqwest::Proxy {
        let process_proxy = self.clone();
        let proxy = reqwest::Proxy::custom(move |to| {
            process_proxy.applies_to(to).then(|| process_proxy.url.clone())
        });
        match &self.credentials {
            Some(credentials) => proxy.custom_http_auth(credentials.clone()),
            None => proxy,
        }
    }

    /// Rewrites an error if the proxy caused it. reqwest does not expose the proxy's response, so
    /// the CONNECT is repeated.
    pub(crate) async fn explain(
        &self,
        error: RequestError,
        to: &Url,
        within: Duration,
    ) -> RequestError {
        let why = match error {
            RequestError::Unreachable(why) => why,
            // The proxy may still be trying to reach the controller.
            RequestError::Timeout { sent: false } => {
                let why = format!("timed out connecting through the proxy {self}");
                return RequestError::Unreachable(why);
            }
            error => return error,
        };
        match timeout(within, self.probe_connect(to)).await {
            Ok(Ok(Some(rejection_reason))) => RequestError::Unreachable(format!(
                "the proxy {self} rejected the connection: {rejection_reason}"
            )),
            // reqwest treats the brackets as part of the name that it expects in the certificate.
            Ok(Ok(None)) if to.host_str().is_some_and(|host| host.starts_with('[')) => {
                RequestError::Unreachable(format!(
                    "{to} can be reached through a proxy only by host name or IPv4 address; see \
                     the controller's --advertise-node"
                ))
            }
            // The proxy now connects.
            Ok(Ok(None)) => RequestError::Unreachable(why),
            Ok(Err(error)) => self.unreachable(&error.kind().to_string()),
            Err(_) => self.unreachable("timed out"),
        }
    }

    pub(crate) fn unreachable(&self, why: &str) -> RequestError {
        RequestError::Unreachable(format!("cannot reach the proxy {self}: {why}"))
    }

    /// Sends a CONNECT request. Returns the reason if the proxy rejects it.
    async fn probe_connect(&self, to: &Url) -> io::Result<Option<String>> {
        let authority = format!("{}:{}", to.host_str().unwrap_or_default(), port(to));
        let mut head =
            format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n").into_bytes();
        if let Some(credentials) = &self.credentials {
            head.extend([&b"Proxy-Authorization: "[..], credentials.as_bytes(), b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        let mut tcp = TcpStream::connect(self.host()).await?;
        tcp.write_all(&head).await?;
        let mut line = Vec::new();
        BufReader::new(tcp.take(LINE_MAX)).read_until(b'\n', &mut line).await?;
        Ok(self.rejection_reason(&String::from_utf8_lossy(&line), port(to)))
    }

    /// Interprets the status line of a CONNECT response. Returns `None` on success.
    fn rejection_reason(&self, line: &str, port: u16) -> Option<String> {
        let response = line.trim().strip_prefix("HTTP/").and_then(|line| line.split_once(' '));
        let Some((_, response)) = response else {
            return Some("its response is not HTTP; check that it is an HTTP proxy".to_owned());
        };
        let hint = match response.get(..3).unwrap_or_default() {
            "407" if self.credentials.is_some() => {
                "; the user name or password is wrong".to_owned()
            }
            "407" => "; it requires credentials: http://USER:PASSWORD@HOST:PORT".to_owned(),
            "403" if port != 443 => {
                format!("; many proxies allow only port 443, and the controller uses {port}")
            }
            code if code.starts_with('2') => return None,
            _ => String::new(),
        };
        Some(format!("{}{hint}", sanitize_text(response)))
    }
}

fn port(url: &Url) -> u16 {
    url.port_or_known_default().unwrap_or(443)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::{ControllerClient, ControllerUrl};
    use crate::https::tests::server_that_closes;
    use crate::tls;
    use parking_lot::Mutex;
    use std::net::SocketAddr;
    use tokio::net::TcpListener;

    #[test]
    fn the_proxy_of_another_process_is_read_from_its_environment() {
        let controller: Url = "https://ctl.example:8444".parse().unwrap();
        for (environment, wanted) in [
            ("", None),
            ("PATH=/bin\0CVLAN_PROXY_LISTEN=127.0.0.1:1080\0", None),
            ("https_proxy=http://a:1\0", Some("a:1")),
            ("HTTPS_PROXY=http://a:1\0CVLAN_PROXY=http://b:2\0", Some("b:2")),
            ("HTTPS_PROXY=http://a:1\0CVLAN_PROXY=\0", Some("a:1")),
            ("HTTPS_PROXY=http://a:1\0CVLAN_PROXY=none\0", None),
            ("CVLAN_PROXY=http://b:2\0no_proxy=ctl.example\0", None),
        ] {
            let proxy = Proxy::from_environ(environment.as_bytes()).unwrap();
            let used =
                proxy.filter(|proxy| proxy.applies_to(&controller)).map(|proxy| proxy.to_string());
            assert_eq!(used.as_deref(), wanted, "{environment:?}");
        }
    }

    #[test]
    fn settings() {
        let check = |text: &str, expected: Option<(&str, Option<&str>)>| {
            let proxy = Proxy::new(text, "").ok();
            let credentials = proxy.as_ref().and_then(|proxy| proxy.credentials.as_ref());
            let found = proxy.as_ref().map(|proxy| {
                (proxy.to_string(), credentials.map(|text| text.to_str().unwrap().to_owned()))
            });
            let expected = expected.map(|(to, with)| (to.to_owned(), with.map(str::to_owned)));
            assert_eq!(found, expected, "{text}");
            assert!(!format!("{proxy:?}").contains("secret"), "{proxy:?}");
        };
        check("http://10.0.0.1:3128", Some(("10.0.0.1:3128", None)));
        check("10.0.0.1:3128", Some(("10.0.0.1:3128", None)));
        check("http://proxy.example/", Some(("proxy.example:80", None)));
        check("http://[fd00::1]:3128", Some(("[fd00::1]:3128", None)));
        // ada:secret, ada:secret#1
        check("http://ada:secret@p:1", Some(("p:1", Some("Basic YWRhOnNlY3JldA=="))));
        check("http://ada:secret%231@p:1", Some(("p:1", Some("Basic YWRhOnNlY3JldCMx"))));
        check("http://ada:secret#1@p:1", None);
        check("https://p:1", None);
        check("socks5://p:1", None);
        check("http://", None);
        check("", None);
    }

    #[test]
    fn no_proxy_hosts_bypass_the_proxy() {
        let proxy = Proxy::new("http://p:1", "internal.example, 10.0.0.0/8,fd00::1").unwrap();
        for (host, expected) in [
            ("c.example", true),
            ("internal.example", false),
            ("c.internal.example", false),
            ("192.0.2.1", true),
            ("10.1.2.3", false),
            ("[fd00::1]", false),
            ("[fd00::2]", true),
            ("127.0.0.9", false),
            ("[::1]", false),
            ("localhost", false),
        ] {
            let url: Url = format!("https://{host}:8444/").parse().unwrap();
            assert_eq!(proxy.applies_to(&url), expected, "{host}");
        }
    }

    #[test]
    fn asterisk_matches_all_hosts() {
        for (except, expected) in [("*", false), ("a.example, *", false), ("*.example", true)] {
            let proxy = Proxy::new("http://p:1", except).unwrap();
            for host in ["c.test", "192.0.2.1", "[2001:db8::1]"] {
                let url: Url = format!("https://{host}:8444/").parse().unwrap();
                assert_eq!(proxy.applies_to(&url), expected, "{except} {host}");
            }
        }
    }

    type Heads = Arc<Mutex<Vec<String>>>;

    /// Runs a proxy with a fixed response. If that is 200, all connections go to `to`. Returns its
    /// address and the request heads that it receives.
    async fn serve(response: &'static str, to: SocketAddr) -> (SocketAddr, Heads) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, heads) = (listener.local_addr().unwrap(), Heads::default());
        let seen = heads.clone();
        tokio::spawn(async move {
            while let Ok((mut tcp, _)) = listener.accept().await {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(tcp.read_u8().await.unwrap());
                }
                seen.lock().push(String::from_utf8(head).unwrap());
                tcp.write_all(format!("{response}\r\n\r\n").as_bytes()).await.unwrap();
                if response.contains(" 200 ") {
                    let mut server = TcpStream::connect(to).await.unwrap();
                    let _ = tokio::io::copy_bidirectional(&mut tcp, &mut server).await;
                }
            }
        });
        (address, heads)
    }

    #[tokio::test]
    async fn proxy_resolves_the_controller_and_rejections_are_reported() {
        let ca = tls::tests::ca();
        let tls = tls::client_config(tls::spki_sha256(&ca.der).unwrap(), None).unwrap();
        let url: ControllerUrl = "https://controller.test:8444".parse().unwrap();
        for (user, response, code, expected) in [
            ("ada:secret@", "HTTP/1.1 200 Connected", "door_http", ""),
            ("", "HTTP/1.1 407 Who are you?", "door_unreachable", "407 Who are you?; it requires"),
            (
                "ada:secret@",
                "HTTP/1.1 407 No",
                "door_unreachable",
                "user name or password is wrong",
            ),
            ("", "HTTP/1.1 403 Forbidden", "door_unreachable", "allow only port 443"),
            ("", "HTTP/1.0 503 Down", "door_unreachable", "rejected the connection: 503 Down"),
            ("", "SSH-2.0-x", "door_unreachable", "check that it is an HTTP proxy"),
        ] {
            let (controller, server) = server_that_closes(&ca, "controller.test").await;
            let (address, heads) = serve(response, controller).await;
            let proxy = Proxy::new(&format!("http://{user}{address}"), "").unwrap();
            let client = ControllerClient::with(&tls, Some(proxy), false).unwrap();
            let error = client.get::<serde::de::IgnoredAny>(&url, "/").await.unwrap_err();
            let text = error.to_string();
            assert_eq!(error.code(), code, "{response}: {text}");
            let names_proxy =
                code == "door_http" || text.contains(&format!("the proxy {address} "));
            assert!(names_proxy && text.contains(expected) && !text.contains("secret"), "{text}");
            let head = heads.lock()[0].clone();
            assert!(head.starts_with("CONNECT controller.test:8444 HTTP/1.1\r\n"), "{head}");
            let basic = "basic ywrhonnly3jlda==";
            assert_eq!(head.to_lowercase().contains(basic), !user.is_empty(), "{head}");
            server.abort();
        }
    }

    #[tokio::test]
    async fn unreachable_proxy_is_named_in_the_error() {
        let tls = tls::client_config([0; 32], None).unwrap();
        let url: ControllerUrl = "https://controller.test:8444".parse().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        drop(listener);
        let proxy = Proxy::new(&address.to_string(), "").unwrap();
        let client = ControllerClient::with(&tls, Some(proxy), false).unwrap();
        let error = client.get::<serde::de::IgnoredAny>(&url, "/").await.unwrap_err().to_string();
        assert_eq!(error, format!("cannot reach the proxy {address}: connection refused"));
    }
}
