//! Parses `--sink` targets, redacts them for display, and detects two that share a destination.

use super::webhook::settings::WebhookSettings;
use cvlan_core::name::path_mistake;
use reqwest::Url;
use std::fmt::{Debug, Formatter};
use std::path::{Component, Path, PathBuf};

/// Default rotation size in bytes, and default number of rotated files to keep.
const ROTATE_BYTES_DEFAULT: u64 = 64 << 20;
const KEEP_FILES_DEFAULT: usize = 8;
/// A URL path segment that is longer, or has more digits, may be a token.
const WORD_MAX: usize = 20;
const DIGITS_MAX: usize = 3;
/// Replaces redacted text.
const REDACTED: &str = "…";

/// The destination of a sink.
#[derive(Clone, PartialEq, Eq)]
pub enum Target {
    /// An NDJSON file.
    File {
        /// Absolute, without `..`.
        path: PathBuf,
        /// Rotation size in bytes.
        rotate: u64,
        /// Number of rotated files to keep.
        keep: usize,
    },
    /// A URL that accepts POST, without a fragment. User, password, query and path may hold
    /// secrets.
    Http(Url),
    /// A syslog collector.
    Syslog {
        /// Host name or address without brackets, in lower case.
        host: String,
        port: u16,
        /// RFC 5425.
        tls: bool,
    },
    /// A URL that accepts one message per request.
    Webhook(Box<WebhookSettings>),
    /// A file, URL or collector that receives observations instead of events.
    Observations(SinkContent, Box<Target>),
}

/// The observations that a sink receives. Without any, it receives events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SinkContent {
    pub logins: bool,
    pub flows: bool,
    /// The flows come as increments, in the Elastic Common Schema.
    pub ecs: bool,
}

impl SinkContent {
    /// Splits the prefixes `ecs+`, `logins+` and `flows+` off a sink.
    pub fn split(mut text: &str) -> (Self, &str) {
        let mut content = Self::default();
        while let Some((prefix, rest)) = text.split_once('+') {
            match prefix.to_ascii_lowercase().as_str() {
                "ecs" => content.ecs = true,
                "logins" => content.logins = true,
                "flows" => content.flows = true,
                _ => break,
            }
            text = rest;
        }
        (content, text)
    }

    pub(super) fn is_events(self) -> bool {
        self == Self::default()
    }

    fn prefix(self) -> String {
        [
            self.ecs.then_some("ecs+"),
            self.logins.then_some("logins+"),
            self.flows.then_some("flows+"),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn overlaps(self, other: Self) -> bool {
        self == other || (self.logins && other.logins) || (self.flows && other.flows)
    }
}

/// An invalid `--sink`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--sink {redacted}: {what}")]
pub struct SinkError {
    redacted: String,
    what: String,
}

impl Target {
    pub fn parse(text: &str) -> Result<Self, SinkError> {
        let (content, rest) = SinkContent::split(text);
        match Self::parse_output(rest)? {
            _ if content.ecs && (content.logins || !content.flows) => Err(SinkError {
                redacted: redact_invalid(text),
                what:
                    "the format ecs+ supports only flows; write ecs+flows+, and use another sink \
                     for logins or events"
                        .into(),
            }),
            output if content.is_events() => Ok(output),
            Self::Webhook(_) => Err(SinkError {
                redacted: redact_invalid(text),
                what: "a webhook cannot receive logins or flows; omit webhook+".into(),
            }),
            output => Ok(Self::Observations(content, Box::new(output))),
        }
    }

    fn parse_output(text: &str) -> Result<Self, SinkError> {
        let invalid = |what: &str| SinkError { redacted: redact_invalid(text), what: what.into() };
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        match scheme.to_ascii_lowercase().as_str() {
            "file" => file(rest).map_err(invalid),
            "http" | "https" => {
                let mut url = parse_url(text).map_err(invalid)?;
                if WebhookSettings::has_options(&url) {
                    return Err(invalid("options after # need the prefix webhook+"));
                }
                url.set_fragment(None);
                Ok(Self::Http(url))
            }
            "webhook+http" | "webhook+https" => {
                let (_, url) = text.split_once('+').unwrap_or_default();
                let settings = WebhookSettings::parse(parse_url(url).map_err(invalid)?);
                Ok(Self::Webhook(Box::new(settings.map_err(|what| invalid(&what))?)))
            }
            scheme @ ("syslog+tcp" | "syslog+tls") => {
                let (host, port) = host_port(rest)
                    .ok_or_else(|| invalid("the syslog scheme must be followed by ://HOST:PORT"))?;
                Ok(Self::Syslog { host, port, tls: scheme == "syslog+tls" })
            }
            _ => Err(invalid(
                "a sink must be file:/PATH, https://URL, http://URL, syslog+tls://HOST:PORT, \
                 syslog+tcp://HOST:PORT, webhook+https://URL or webhook+http://URL; spaces \
                 separate sinks, so write %20 in a URL; the prefixes logins+ and flows+ select \
                 those records instead of events, and ecs+flows+ selects flows for a SIEM",
            )),
        }
    }

    pub(super) fn content(&self) -> SinkContent {
        if let Self::Observations(content, _) = self { *content } else { SinkContent::default() }
    }

    /// The target without its content.
    pub(super) fn output(&self) -> &Self {
        if let Self::Observations(_, output) = self { output } else { self }
    }

    pub(super) fn is_syslog(&self) -> bool {
        matches!(self.output(), Self::Syslog { .. })
    }

    pub fn webhook(&self) -> Option<&WebhookSettings> {
        match self {
            Self::Webhook(settings) => Some(settings),
            Self::File { .. } | Self::Http(_) | Self::Syslog { .. } | Self::Observations(..) => {
                None
            }
        }
    }

    /// Returns true if the target needs `--sink-ca` to verify its certificate.
    pub fn needs_ca(&self) -> bool {
        match self {
            Self::File { .. } | Self::Webhook(_) => false,
            Self::Http(url) => url.scheme() == "https",
            Self::Syslog { tls, .. } => *tls,
            Self::Observations(_, output) => output.needs_ca(),
        }
    }

    /// The display form. Of a URL, it shows only the scheme, the host and path segments that are
    /// plain words.
    pub fn redacted(&self) -> String {
        match self {
            Self::File { path, rotate, keep } => {
                let mut options = Vec::new();
                options
                    .extend((*rotate != ROTATE_BYTES_DEFAULT).then(|| format!("rotate={rotate}")));
                options.extend((*keep != KEEP_FILES_DEFAULT).then(|| format!("keep={keep}")));
                let query = if options.is_empty() {
                    String::new()
                } else {
                    format!("?{}", options.join("&"))
                };
                format!("file:{}{query}", path.display())
            }
            Self::Http(url) => {
                let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
                let path: Vec<_> = url
                    .path()
                    .split('/')
                    .map(|part| if is_plain_word(part) { part } else { REDACTED })
                    .collect();
                format!(
                    "{}://{}{port}{}",
                    url.scheme(),
                    url.host_str().unwrap_or_default(),
                    path.join("/")
                )
            }
            Self::Syslog { tls, .. } => {
                format!("syslog+{}://{}", if *tls { "tls" } else { "tcp" }, self.address())
            }
            Self::Webhook(settings) => settings.redacted(),
            Self::Observations(content, output) => content.prefix() + &output.redacted(),
        }
    }

    /// Identifies the destination in DATA/sinks. It ignores rotation, TLS settings and a webhook's
    /// options, so that they may change.
    pub(super) fn destination(&self) -> String {
        match self {
            Self::File { path, .. } => format!("file:{}", path.display()),
            Self::Http(url) => url.to_string(),
            Self::Syslog { .. } => format!("syslog://{}", self.address()),
            Self::Webhook(settings) => format!("webhook+{}", settings.url),
            Self::Observations(content, output) => content.prefix() + &output.destination(),
        }
    }

    /// HOST:PORT of a syslog target.
    fn address(&self) -> String {
        match self {
            Self::Syslog { host, port, .. } if host.contains(':') => format!("[{host}]:{port}"),
            Self::Syslog { host, port, .. } => format!("{host}:{port}"),
            Self::File { .. } | Self::Http(_) | Self::Webhook(_) | Self::Observations(..) => {
                String::new()
            }
        }
    }

    /// Returns true if two targets would overwrite each other. Files clash if their paths resolve
    /// to the same file, or if one is a rotated name of the other.
    pub fn clashes(&self, other: &Self) -> bool {
        match (self.output(), other.output()) {
            (
                Self::File { path: a, keep: a_keep, .. },
                Self::File { path: b, keep: b_keep, .. },
            ) => {
                let (a, b) = (resolve_path(a), resolve_path(b));
                a == b || is_rotated_name(&a, *a_keep, &b) || is_rotated_name(&b, *b_keep, &a)
            }
            (a, b) => {
                a.destination() == b.destination() && self.content().overlaps(other.content())
            }
        }
    }
}

/// Redacts secrets, so that a target can be logged.
impl Debug for Target {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.redacted())
    }
}

/// Redacts an invalid target, which may be a mistyped URL with secrets.
fn redact_invalid(text: &str) -> String {
    match text.split_once(':') {
        Some(("file", _)) | None => format!("{text:?}"),
        Some((scheme, _)) => format!("\"{}:{REDACTED}\"", scheme.escape_debug()),
    }
}

fn parse_url(text: &str) -> Result<Url, &'static str> {
    let has_authority = text.split_once(':').is_some_and(|(_, rest)| rest.starts_with("//"));
    let has_host = |url: &Url| has_authority && url.host_str().is_some_and(|it| !it.is_empty());
    Url::parse(text).ok().filter(has_host).ok_or("not a valid URL")
}

fn file(rest: &str) -> Result<Target, &'static str> {
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (mut rotate, mut keep) = (ROTATE_BYTES_DEFAULT, KEEP_FILES_DEFAULT);
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        match (name.as_ref(), value.parse::<u64>()) {
            ("rotate", Ok(bytes)) if bytes > 0 => rotate = bytes,
            ("keep", Ok(files)) if files <= 1000 => keep = files as usize,
            _ => return Err("a file sink accepts only rotate=BYTES and keep=N"),
        }
    }
    let goes_up = Path::new(path).components().any(|part| part == Component::ParentDir);
    if !path.starts_with('/') || path.ends_with('/') || path.contains('\0') || goes_up {
        return Err(
            "a file sink needs an absolute file path without `..`, as in file:/var/log/cvlan/events.ndjson",
        );
    }
    if let Some(fault) = path_mistake(path).filter(|_| !Path::new(path).exists()) {
        return Err(fault);
    }
    // Removes repeated slashes and single dots.
    Ok(Target::File { path: Path::new(path).components().collect(), rotate, keep })
}

fn host_port(rest: &str) -> Option<(String, u16)> {
    let (host, port) = rest.strip_prefix("//")?.rsplit_once(':')?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let fits = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    let good = match bare {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(fits),
    };
    let port = port.parse().ok().filter(|port| *port > 0)?;
    good.then(|| (bare.unwrap_or(host).to_ascii_lowercase(), port))
}

/// Returns true for a short, lower-case segment with few digits.
fn is_plain_word(part: &str) -> bool {
    let fits = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_.~".contains(&b);
    let digits = part.bytes().filter(u8::is_ascii_digit).count();
    part.len() <= WORD_MAX && digits <= DIGITS_MAX && part.bytes().all(fits)
}

/// Resolves symbolic links as far as the path exists.
fn resolve_path(path: &Path) -> PathBuf {
    let dir = || path.parent()?.canonicalize().ok().zip(path.file_name());
    path.canonicalize()
        .ok()
        .or_else(|| dir().map(|(dir, name)| dir.join(name)))
        .unwrap_or(path.to_owned())
}

/// Returns true if `other` is one of the `keep` rotated names of `path`.
fn is_rotated_name(path: &Path, keep: usize, other: &Path) -> bool {
    let number = |name: &str| name.parse::<usize>().ok().filter(|n| n.to_string() == name);
    let is_numbered = other
        .extension()
        .and_then(|n| number(n.to_str()?))
        .is_some_and(|n| (1..=keep).contains(&n));
    is_numbered && other.with_extension("") == path
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::target::*;

    fn parse(text: &str) -> Target {
        Target::parse(text).unwrap()
    }

    #[test]
    fn valid_and_invalid_targets() {
        assert_eq!(
            parse("file:/a/b.ndjson"),
            Target::File {
                path: "/a/b.ndjson".into(),
                rotate: ROTATE_BYTES_DEFAULT,
                keep: KEEP_FILES_DEFAULT
            }
        );
        assert_eq!(parse("file://a/./b"), parse("file:/a//b"));
        assert_eq!(
            parse("file:/a?rotate=10&keep=0"),
            Target::File { path: "/a".into(), rotate: 10, keep: 0 }
        );
        let syslog = |host: &str, port, tls| Target::Syslog { host: host.into(), port, tls };
        assert_eq!(parse("syslog+tcp://log.example:601"), syslog("log.example", 601, false));
        assert_eq!(parse("HTTPS://x.example/in"), parse("https://x.example/in"));
        assert_eq!(parse("syslog+tls://LOG.example:6514"), syslog("log.example", 6514, true));
        assert_eq!(parse("syslog+tls://[::1]:6514"), syslog("::1", 6514, true));
        assert!(
            matches!(parse("https://x.example/in#here"), Target::Http(url) if url.as_str() == "https://x.example/in")
        );
        for bad in [
            "",
            "logins+",
            "login+file:/a",
            "ecs+file:/a",
            "ecs+logins+flows+file:/a",
            "ecs+flows+webhook+https://x.example",
            "flows+webhook+https://x.example",
            "file:a",
            "file:/",
            "file:/a/../b",
            "file:/a?x=1",
            "file:/$HOME/a",
            "file:/a?rotate=0",
            "file:/a?keep=x",
            "syslog+tcp://host",
            "syslog+tls:host:1",
            "udp://x:1",
            "syslog+tcp://:1",
            "syslog+tcp://h:99999",
            "syslog+tls://h:0",
            "syslog+tls://::1:6514",
            "syslog+tls://user@h:6514",
            "https://",
            "http://",
            "https:x",
            "webhook+https:x",
            "webhook+https://x.example?secret-file=/a",
            "https://x.example#type=node.offline",
            "webhook+ftp://x.example",
            "webhook+https://x.example#x",
            "https:/x.example/in",
        ] {
            assert!(Target::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn secrets_of_a_url_are_not_shown() {
        for (text, redacted) in [
            ("https://u:pass@x.example:443/in?key=abc#f", "https://x.example/in"),
            (
                "http://127.0.0.1:9000/services/collector/v1",
                "http://127.0.0.1:9000/services/collector/v1",
            ),
            (
                "https://x.example/services/T0AB1CD2E/xYzzyTokenOfTheirs",
                "https://x.example/services/…/…",
            ),
            (
                "https://x.example/hook/0123456789abcdef0123456789abcdef/in",
                "https://x.example/hook/…/in",
            ),
            ("https://x.example", "https://x.example/"),
            ("syslog+tls://[::1]:6514", "syslog+tls://[::1]:6514"),
            ("flows+logins+https://u:pass@x.example/a+b", "logins+flows+https://x.example/…"),
            ("flows+ECS+file:/a", "ecs+flows+file:/a"),
            ("file:/a?keep=0", "file:/a?keep=0"),
            ("file:/a?keep=8&rotate=5", "file:/a?rotate=5"),
        ] {
            let target = parse(text);
            assert_eq!(
                (target.redacted(), format!("{target:?}")),
                (redacted.to_owned(), redacted.to_owned())
            );
        }
        for bad in ["https://u:pass@:443", "syslog+tcp://u:pass@h", "htps://u:pass@h/in"] {
            let text = Target::parse(bad).unwrap_err().to_string();
            assert!(
                !text.contains("pass") && text.contains(bad.split(':').next().unwrap()),
                "{text}"
            );
        }
    }

    #[test]
    fn targets_with_the_same_destination_clash() {
        let dir = tempfile::tempdir().unwrap();
        let (deep, link) = (dir.path().join("deep"), dir.path().join("link"));
        std::fs::create_dir(&deep).unwrap();
        std::os::unix::fs::symlink(&deep, &link).unwrap();
        let file = |dir: &Path, name: &str| format!("file:{}/{name}", dir.display());
        for (a, b, clash) in [
            ("https://x.example/in", "https://X.example:443/in#2", true),
            ("https://x.example/in?a=1", "https://x.example/in?a=2", false),
            ("https://a@x.example/in", "https://b@x.example/in", false),
            ("https://x.example/in", "http://x.example/in", false),
            ("syslog+tcp://h:6514", "syslog+tls://H:6514", true),
            ("syslog+tcp://h:6514", "syslog+tls://h:6515", false),
            ("webhook+https://x.example/a#tag=a", "WEBHOOK+https://x.example/a#tag=b", true),
            ("webhook+https://x.example/a", "webhook+https://x.example/b", false),
            ("file:/a?keep=1", "file:/a?keep=2", true),
            ("file:/a?keep=1", "file:/a.1", true),
            ("file:/a.2", "file:/a?keep=1", false),
            ("file:/a", "logins+file:/a", true),
            ("syslog+tcp://h:1", "logins+syslog+tcp://h:1", false),
            ("flows+syslog+tcp://h:1", "logins+syslog+tcp://h:1", false),
            ("flows+syslog+tcp://h:1", "logins+flows+syslog+tcp://h:1", true),
            ("file:/a", "file:/a.01", false),
            (&file(&deep, "x"), &file(&link, "x"), true),
            (&file(&deep, "x"), &file(&link, "y"), false),
        ] {
            assert_eq!(
                (parse(a).clashes(&parse(b)), parse(b).clashes(&parse(a))),
                (clash, clash),
                "{a} {b}"
            );
        }
    }
}
