//! The HTTP proxy through which this machine reaches controllers and relays, where it needs one.
//!
//! ```text
//!  --proxy, CVLAN_PROXY ─► HTTPS_PROXY ─► none        the first that is set counts
//! ```
//! Connections go through it by CONNECT (RFC 9110, section 9.3.6): TLS is between this machine and
//! the controller, and the proxy can read nothing. `NO_PROXY` names hosts that are reached without
//! it. Loopback addresses always are.

use crate::https::RequestError;
use cvlan_core::name::text_shown;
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

/// The setting that stands for no proxy, whatever the environment says.
const NONE: &str = "none";
/// The longest first line of an answer that is read.
const LINE_MAX: u64 = 512;

/// The proxy of this process. Like the environment it is the same for all connections.
static OWN: OnceLock<Option<Proxy>> = OnceLock::new();

/// What cannot be a proxy. Its text never has the setting, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the proxy is not set as http://HOST:PORT or http://USER:PASSWORD@HOST:PORT; special characters \
     of a password are written as in any URL, # as %23; `none` switches the proxy off"
)]
pub struct ProxyInvalid;

/// Decides on the proxy of this process; to be called before its first connection. `setting` is the
/// value of `--proxy`.
pub fn set(setting: Option<&str>) -> Result<(), ProxyInvalid> {
    let proxy = match setting.map(str::trim) {
        None | Some("") => of_environment(),
        Some(setting) => Proxy::named(setting)?,
    };
    // A second call changes nothing.
    let _ = OWN.set(proxy);
    Ok(())
}

/// The proxy of this process, if it has one.
pub fn own() -> Option<&'static Proxy> {
    OWN.get_or_init(of_environment).as_ref()
}

fn of_environment() -> Option<Proxy> {
    let url = variable(["HTTPS_PROXY", "https_proxy"]);
    if url.is_empty() {
        return None;
    }
    Proxy::named(&url)
        .inspect_err(|error| tracing::warn!("HTTPS_PROXY is ignored: {error}"))
        .unwrap_or_default()
}

/// The first of these variables that is set.
fn variable(names: [&str; 2]) -> String {
    let values = names.into_iter().filter_map(|name| std::env::var(name).ok());
    values.map(|value| value.trim().to_owned()).find(|value| !value.is_empty()).unwrap_or_default()
}

/// An HTTP proxy. Shown without user and password.
#[derive(Clone)]
pub struct Proxy {
    /// Without user and password.
    url: Url,
    credentials: Option<HeaderValue>,
    /// Which hosts it is for.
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
    /// `except` = hosts that are reached without it, as in `NO_PROXY`.
    pub fn new(url: &str, except: &str) -> Result<Self, ProxyInvalid> {
        let all = Matcher::builder().https(url).build();
        let any = Uri::from_static("https://controller.invalid");
        let found = all.intercept(&any).ok_or(ProxyInvalid)?;
        let credentials = found.basic_auth().cloned();
        let plain: Url = found.uri().to_string().parse().map_err(|_| ProxyInvalid)?;
        if plain.scheme() != "http" {
            return Err(ProxyInvalid);
        }
        // The matcher takes `*` for all names, but not for IP addresses.
        let none = except.split(',').any(|host| host.trim() == "*");
        let hosts = Matcher::builder().https(if none { "" } else { url }).no(except).build();
        Ok(Self { url: plain, credentials, hosts: Arc::new(hosts) })
    }

    /// The proxy that a setting names; None where it is empty or `none`.
    pub fn named(setting: &str) -> Result<Option<Self>, ProxyInvalid> {
        match setting.trim() {
            "" | NONE => Ok(None),
            url => Self::new(url, &variable(["NO_PROXY", "no_proxy"])).map(Some),
        }
    }

    /// The proxy of a daemon that has this environment, in the form of `/proc/PID/environ`.
    pub fn of_process(environment: &[u8]) -> Result<Option<Self>, ProxyInvalid> {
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

    /// Name or address, and port.
    pub fn host(&self) -> (&str, u16) {
        (self.url.host_str().unwrap_or_default().trim_matches(['[', ']']), port(&self.url))
    }

    pub(crate) fn url(&self) -> &Url {
        &self.url
    }

    /// True where connections to this URL go through the proxy.
    pub(crate) fn takes(&self, url: &Url) -> bool {
        let host = url.host_str().unwrap_or_default();
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let here = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
        let to = url.as_str().parse().ok().filter(|_| !here);
        to.is_some_and(|to: Uri| self.hosts.intercept(&to).is_some())
    }

    /// The same for reqwest.
    pub(crate) fn for_requests(&self) -> reqwest::Proxy {
        let own = self.clone();
        let proxy = reqwest::Proxy::custom(move |to| own.takes(to).then(|| own.url.clone()));
        match &self.credentials {
            Some(credentials) => proxy.custom_http_auth(credentials.clone()),
            None => proxy,
        }
    }

    /// Names the proxy in an error where it is the cause. reqwest does not tell a proxy's answer, so
    /// the proxy is asked once more.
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
                let why = format!("no connection in time through the proxy {self}");
                return RequestError::Unreachable(why);
            }
            error => return error,
        };
        match timeout(within, self.ask(to)).await {
            Ok(Ok(Some(refusal))) => {
                RequestError::Unreachable(format!("the proxy {self} refused: {refusal}"))
            }
            // reqwest takes the brackets for a part of the name that the certificate should have.
            Ok(Ok(None)) if to.host_str().is_some_and(|host| host.starts_with('[')) => {
                RequestError::Unreachable(format!(
                    "through a proxy, {to} is reached only by a name or an IPv4 address: see \
                     --advertise-node of the controller"
                ))
            }
            // It connects by now.
            Ok(Ok(None)) => RequestError::Unreachable(why),
            Ok(Err(error)) => self.unreachable(&error.kind().to_string()),
            Err(_) => self.unreachable("no answer in time"),
        }
    }

    pub(crate) fn unreachable(&self, why: &str) -> RequestError {
        RequestError::Unreachable(format!("the proxy {self} cannot be reached: {why}"))
    }

    /// Asks for a connection. Returns why there is none.
    async fn ask(&self, to: &Url) -> io::Result<Option<String>> {
        let place = format!("{}:{}", to.host_str().unwrap_or_default(), port(to));
        let mut head = format!("CONNECT {place} HTTP/1.1\r\nHost: {place}\r\n").into_bytes();
        if let Some(credentials) = &self.credentials {
            head.extend([&b"Proxy-Authorization: "[..], credentials.as_bytes(), b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        let mut tcp = TcpStream::connect(self.host()).await?;
        tcp.write_all(&head).await?;
        let mut line = Vec::new();
        BufReader::new(tcp.take(LINE_MAX)).read_until(b'\n', &mut line).await?;
        Ok(self.refusal(&String::from_utf8_lossy(&line), port(to)))
    }

    /// What the first line of an answer means; None where it connects.
    fn refusal(&self, line: &str, port: u16) -> Option<String> {
        let answer = line.trim().strip_prefix("HTTP/").and_then(|line| line.split_once(' '));
        let Some((_, answer)) = answer else {
            return Some("its answer is not HTTP; is it an HTTP proxy?".to_owned());
        };
        let hint = match answer.get(..3).unwrap_or_default() {
            "407" if self.credentials.is_some() => "; its user or password is wrong".to_owned(),
            "407" => "; it wants http://USER:PASSWORD@HOST:PORT".to_owned(),
            "403" if port != 443 => {
                format!("; many proxies let only port 443 through, and the controller has {port}")
            }
            code if code.starts_with('2') => return None,
            _ => String::new(),
        };
        Some(format!("{}{hint}", text_shown(answer)))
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
    use std::net::SocketAddr;
    use std::sync::Mutex;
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
            let proxy = Proxy::of_process(environment.as_bytes()).unwrap();
            let used =
                proxy.filter(|proxy| proxy.takes(&controller)).map(|proxy| proxy.to_string());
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
    fn some_hosts_are_reached_without_it() {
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
            assert_eq!(proxy.takes(&url), expected, "{host}");
        }
    }

    #[test]
    fn an_asterisk_stands_for_all_hosts() {
        for (except, expected) in [("*", false), ("a.example, *", false), ("*.example", true)] {
            let proxy = Proxy::new("http://p:1", except).unwrap();
            for host in ["c.test", "192.0.2.1", "[2001:db8::1]"] {
                let url: Url = format!("https://{host}:8444/").parse().unwrap();
                assert_eq!(proxy.takes(&url), expected, "{except} {host}");
            }
        }
    }

    type Heads = Arc<Mutex<Vec<String>>>;

    /// A proxy with one answer for all. Where that is 200, connections lead to `to`, whatever host
    /// they are for. Returns its address, and the heads of requests as they come.
    async fn serve(answer: &'static str, to: SocketAddr) -> (SocketAddr, Heads) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, heads) = (listener.local_addr().unwrap(), Heads::default());
        let seen = heads.clone();
        tokio::spawn(async move {
            while let Ok((mut tcp, _)) = listener.accept().await {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(tcp.read_u8().await.unwrap());
                }
                seen.lock().unwrap().push(String::from_utf8(head).unwrap());
                tcp.write_all(format!("{answer}\r\n\r\n").as_bytes()).await.unwrap();
                if answer.contains(" 200 ") {
                    let mut server = TcpStream::connect(to).await.unwrap();
                    let _ = tokio::io::copy_bidirectional(&mut tcp, &mut server).await;
                }
            }
        });
        (address, heads)
    }

    #[tokio::test]
    async fn a_controller_that_only_the_proxy_knows_is_reached_and_a_refusal_is_told() {
        let ca = tls::tests::ca();
        let tls = tls::client_config(tls::spki_sha256(&ca.der).unwrap(), None).unwrap();
        let url: ControllerUrl = "https://controller.test:8444".parse().unwrap();
        for (user, answer, code, says) in [
            ("ada:secret@", "HTTP/1.1 200 Connected", "door_http", ""),
            ("", "HTTP/1.1 407 Who are you?", "door_unreachable", "407 Who are you?; it wants"),
            ("ada:secret@", "HTTP/1.1 407 No", "door_unreachable", "user or password is wrong"),
            ("", "HTTP/1.1 403 Forbidden", "door_unreachable", "only port 443 through"),
            ("", "HTTP/1.0 503 Down", "door_unreachable", "refused: 503 Down"),
            ("", "SSH-2.0-x", "door_unreachable", "is it an HTTP proxy?"),
        ] {
            let (controller, server) = server_that_closes(&ca, "controller.test").await;
            let (address, heads) = serve(answer, controller).await;
            let proxy = Proxy::new(&format!("http://{user}{address}"), "").unwrap();
            let client = ControllerClient::with(&tls, Some(proxy), false).unwrap();
            let error = client.get::<serde::de::IgnoredAny>(&url, "/").await.unwrap_err();
            let text = error.to_string();
            assert_eq!(error.code(), code, "{answer}: {text}");
            let named = code == "door_http" || text.contains(&format!("the proxy {address} "));
            assert!(named && text.contains(says) && !text.contains("secret"), "{text}");
            let head = heads.lock().unwrap()[0].clone();
            assert!(head.starts_with("CONNECT controller.test:8444 HTTP/1.1\r\n"), "{head}");
            let basic = "basic ywrhonnly3jlda==";
            assert_eq!(head.to_lowercase().contains(basic), !user.is_empty(), "{head}");
            server.abort();
        }
    }

    #[tokio::test]
    async fn a_proxy_that_is_away_is_named() {
        let tls = tls::client_config([0; 32], None).unwrap();
        let url: ControllerUrl = "https://controller.test:8444".parse().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        drop(listener);
        let proxy = Proxy::new(&address.to_string(), "").unwrap();
        let client = ControllerClient::with(&tls, Some(proxy), false).unwrap();
        let error = client.get::<serde::de::IgnoredAny>(&url, "/").await.unwrap_err().to_string();
        assert_eq!(error, format!("the proxy {address} cannot be reached: connection refused"));
    }
}
