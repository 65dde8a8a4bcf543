//! Parses and prints the names of records and domains (RFC 1035 §2.3.4, RFC 1123 §2.1, RFC 4592 §2.1.1).
//!
//! A CVLAN has two equivalent zones, `CVLAN.internal` and `CVLAN.TENANT.internal`. Every other name is treated alike,
//! so no response reveals whether another zone exists.

use crate::name::{DOMAIN, NAME_MAX};
use crate::rejection::Rejection;
use crate::state::name_table::{DnsName, NameKind};
use crate::state::{Cvlan, TenantState};

const ROOT: &str = ".";
/// Maximum length of a domain name without its trailing dot.
const ABSOLUTE_MAX: usize = 253;
/// Maximum length of a relative name. It fits the zone of any CVLAN and tenant, so a rename cannot overflow it.
const RELATIVE_MAX: usize = ABSOLUTE_MAX - 2 * (1 + NAME_MAX) - 1 - DOMAIN.len();

fn invalid(text: &str, cause: &str) -> Rejection {
    let shown: String = text.chars().take(ABSOLUTE_MAX).collect();
    Rejection::invalid("dns_name_invalid", format!("{shown:?} is not a valid DNS name: {cause}"))
        .at_field("name")
}

pub(super) fn reserved(detail: String) -> Rejection {
    Rejection::invalid("dns_name_reserved", detail).at_field("name")
}

/// The zones of a CVLAN, the longer one first.
pub(super) fn zones(tenant: &TenantState, cvlan: &str) -> [String; 2] {
    [format!("{cvlan}.{}.{DOMAIN}", tenant.record.slug), format!("{cvlan}.{DOMAIN}")]
}

/// The labels of `name` below `zone`; empty if the two are equal.
pub(super) fn strip_zone<'n>(name: &'n str, zone: &str) -> Option<&'n str> {
    let labels = name.strip_suffix(zone)?;
    if labels.is_empty() { Some(labels) } else { labels.strip_suffix('.') }
}

/// Returns true for `label` and `*.label`.
fn is_short(name: &str) -> bool {
    !name.strip_prefix("*.").unwrap_or(name).contains('.')
}

fn label_error(label: &str, kind: NameKind) -> Option<&'static str> {
    // Domains such as _msdcs.corp.example are not host names.
    let is_allowed =
        |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_' && kind == NameKind::Domain;
    Some(if label.is_empty() {
        "it has an empty label"
    } else if label.contains('*') && kind == NameKind::Domain {
        "a domain covers all names below it; omit the *"
    } else if label.contains('*') {
        "* must be the whole first label, as in *.apps"
    } else if !label.is_ascii() {
        "write an internationalized name in Punycode (xn--)"
    } else if !label.chars().all(is_allowed) {
        "use only letters, digits, - and dots"
    } else if label.len() > NAME_MAX {
        "a label has more than 63 characters"
    } else if label.starts_with('-') || label.ends_with('-') {
        "a label begins or ends with -"
    } else {
        return None;
    })
}

/// Checks the syntax. Returns the name in lower case, without a trailing dot.
fn normalize(text: &str, kind: NameKind) -> Result<String, Rejection> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    if name.len() > ABSOLUTE_MAX {
        return Err(invalid(text, &format!("it has more than {ABSOLUTE_MAX} characters")));
    }
    let mut labels = name.split('.').peekable();
    labels.next_if(|label| *label == "*" && kind == NameKind::Record);
    match labels.find_map(|label| label_error(label, kind)) {
        Some(cause) => Err(invalid(text, cause)),
        None => Ok(name),
    }
}

fn relative(text: &str, labels: &str, cvlan: &Cvlan) -> Result<DnsName, Rejection> {
    let zone = format!("{}.{DOMAIN}", cvlan.name);
    match labels {
        "" => Err(reserved(format!("{zone} is the CVLAN's zone; use a name in it, such as wiki"))),
        // Any new machine could take over one of its names, and a search list would match every name.
        "*" => Err(reserved(format!(
            "*.{zone} would cover the names of all nodes; put the wildcard below a label, as in *.apps"
        ))),
        _ if labels.len() > RELATIVE_MAX => Err(invalid(
            text,
            &format!("it has more than {RELATIVE_MAX} characters before .{zone}"),
        )),
        _ => Ok(DnsName::Relative(labels.to_owned())),
    }
}

/// A domain may have a single label: private ones such as `consul` and `lan` are common.
fn absolute(text: &str, name: String, kind: NameKind) -> Result<DnsName, Rejection> {
    let top_level = name.rsplit('.').next().unwrap_or_default();
    if top_level.bytes().all(|byte| byte.is_ascii_digit()) {
        Err(invalid(text, "its last label is a number"))
    } else if top_level == "localhost" {
        Err(reserved(format!("{name} is reserved for the loopback address (RFC 6761)")))
    } else if kind == NameKind::Record && is_short(&name) {
        let detail =
            format!("{name} is a top-level domain or covers one; use a name such as corp.example");
        Err(reserved(detail))
    } else {
        Ok(DnsName::Absolute(name))
    }
}

/// Parses a fully qualified host name.
pub(super) fn parse_host(text: &str) -> Result<String, Rejection> {
    if text.parse::<std::net::IpAddr>().is_ok() {
        return Err(invalid(text, "it is an IP address; use a host name"));
    }
    if text.contains('*') {
        return Err(invalid(text, "it must not be a wildcard"));
    }
    if !text.trim_end_matches('.').contains('.') {
        return Err(invalid(text, "it needs its domain, as in NAME.example.net"));
    }
    let name = absolute(text, normalize(text, NameKind::Record)?, NameKind::Record)?;
    Ok(name.labels().to_owned())
}

impl DnsName {
    /// Parses a record's name. `label` and `*.label` are relative, unless they end with a dot.
    pub fn parse_record(
        text: &str,
        tenant: &TenantState,
        cvlan: &Cvlan,
    ) -> Result<Self, Rejection> {
        let name = normalize(text, NameKind::Record)?;
        if is_short(text) {
            return relative(text, &name, cvlan);
        }
        match zones(tenant, &cvlan.name).iter().find_map(|zone| strip_zone(&name, zone)) {
            Some(labels) => relative(text, labels, cvlan),
            None => absolute(text, name, NameKind::Record),
        }
    }

    /// Parses a split DNS domain, which is always absolute.
    pub fn parse_domain(
        text: &str,
        tenant: &TenantState,
        cvlan: &Cvlan,
    ) -> Result<Self, Rejection> {
        if text == ROOT {
            return Ok(Self::Absolute(ROOT.to_owned()));
        }
        let name = normalize(text, NameKind::Domain)?;
        if zones(tenant, &cvlan.name).iter().any(|zone| strip_zone(&name, zone).is_some()) {
            return Err(reserved(format!(
                "{name} is in the CVLAN's own zone, which is never forwarded; add records to that \
                 zone with `cvlanctl name add`"
            )));
        }
        absolute(text, name, NameKind::Domain)
    }

    pub(crate) fn new(text: &str, is_relative: bool) -> Self {
        if is_relative { Self::Relative(text.to_owned()) } else { Self::Absolute(text.to_owned()) }
    }

    pub fn is_relative(&self) -> bool {
        matches!(self, Self::Relative(_))
    }

    /// The labels, without the zone of a relative name.
    pub fn labels(&self) -> &str {
        let (Self::Relative(text) | Self::Absolute(text)) = self;
        text
    }

    pub fn absolute(&self, cvlan: &Cvlan) -> String {
        match self {
            Self::Relative(labels) => format!("{labels}.{}.{DOMAIN}", cvlan.name),
            Self::Absolute(name) => name.clone(),
        }
    }

    /// The shortest text that parses as this name.
    pub fn short(&self, cvlan: &Cvlan) -> String {
        match self {
            Self::Relative(labels) if is_short(labels) => labels.clone(),
            _ => self.absolute(cvlan),
        }
    }

    /// The form of a zone file, in which an absolute name ends with a dot.
    pub fn stored(&self) -> String {
        match self {
            Self::Absolute(name) if name != ROOT => format!("{name}."),
            _ => self.labels().to_owned(),
        }
    }

    /// The inverse of [`Self::stored`]. It checks nothing.
    pub fn from_stored(text: &str) -> Self {
        match text.strip_suffix('.') {
            Some("") => Self::Absolute(ROOT.to_owned()),
            Some(name) => Self::Absolute(name.to_owned()),
            None => Self::Relative(text.to_owned()),
        }
    }
}

/// The record names that could answer a query: the name itself, then the wildcards from the closest one.
pub fn covering_names(name: &str) -> Vec<String> {
    if name.len() > ABSOLUTE_MAX + 1 {
        return Vec::new();
    }
    let wildcards = name.match_indices('.').map(|(at, _)| format!("*{}", name.split_at(at).1));
    [name.to_owned()].into_iter().chain(wildcards).collect()
}
