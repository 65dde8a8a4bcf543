//! A webhook's URL and options. The options are in the URL's fragment, because the query belongs to the receiver.

use cvlan_core::id::TenantId;
use cvlan_core::name::{name_check, path_mistake, tags_check};
use cvlan_core::rules::{NOUNS, verbs_of};
use cvlan_core::webhook::Webhook;
use cvlan_core::webhook::request::{OFFLINE_AFTER_DEFAULT_S, OFFLINE_AFTER_RANGE_S};
use reqwest::Url;
use std::path::PathBuf;

/// Types of messages that are not events of the log.
pub(super) const OFFLINE: &str = "node.offline";
pub(super) const ONLINE: &str = "node.online";
pub(super) const FAULTY: &str = "node.faulty";
pub(super) const RECOVERED: &str = "node.recovered";
pub(super) const PENDING_APPROVAL: &str = "node.pending_approval";

/// Their events belong to no tenant.
const CLUSTER_NOUNS: [&str; 4] = ["system.", "member.", "vrouter.", "relay."];
const OWN_OPTIONS: [&str; 3] = ["secret-file", "ca-file", "offline-after"];
const FILTER_OPTIONS: [&str; 3] = ["type", "tenant", "tag"];

/// Has no `Debug`, because the URL may contain a secret.
#[derive(Clone, PartialEq, Eq)]
pub struct WebhookSettings {
    /// Without the fragment.
    pub url: Url,
    /// Messages are unsigned without it.
    pub secret_file: Option<PathBuf>,
    /// Replaces the system's certificate authorities.
    pub ca_file: Option<PathBuf>,
    pub offline_after_ms: u64,
    pub filter: Filter,
    /// `None` for a webhook of the setting `sink`.
    pub resource: Option<OpenedWebhook>,
}

/// A tenant's webhook, with its secret in plain text.
#[derive(Clone, PartialEq, Eq)]
pub struct OpenedWebhook {
    pub record: Webhook,
    pub secret: String,
}

/// A message must match one value of each list that is not empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// `noun.verb` or `noun.*`.
    types: Vec<String>,
    /// Slugs.
    tenants: Vec<String>,
    tags: Vec<String>,
}

impl WebhookSettings {
    pub(super) fn of_tenant(webhook: &Webhook, url: Url, secret: String) -> Self {
        let settings = webhook.settings.clone();
        Self {
            url,
            secret_file: None,
            ca_file: None,
            offline_after_ms: u64::from(settings.offline_after_seconds) * 1000,
            filter: Filter { types: settings.types, tenants: Vec::new(), tags: settings.tags },
            resource: Some(OpenedWebhook { record: webhook.clone(), secret }),
        }
    }

    pub(super) fn record(&self) -> Option<&Webhook> {
        self.resource.as_ref().map(|it| &it.record)
    }

    /// A tenant's webhook sees neither other tenants nor the cluster, whose id is nil.
    pub(super) fn may_see(&self, tenant: TenantId) -> bool {
        self.record().is_none_or(|it| it.tenant == tenant)
    }

    pub fn parse(mut url: Url) -> Result<Self, String> {
        let options = url.fragment().unwrap_or_default().to_owned();
        url.set_fragment(None);
        // A receiver may have parameters of its own with the names of the filters.
        if url.query_pairs().any(|(name, _)| OWN_OPTIONS.contains(&&*name)) {
            return Err("a webhook's options follow #, not ?".to_owned());
        }
        let mut settings = Self {
            url,
            secret_file: None,
            ca_file: None,
            offline_after_ms: u64::from(OFFLINE_AFTER_DEFAULT_S) * 1000,
            filter: Filter::default(),
            resource: None,
        };
        for (name, value) in form_urlencoded::parse(options.as_bytes()) {
            settings.set_option(&name, &value)?;
        }
        let Filter { types, tags, .. } = &settings.filter;
        if !tags.is_empty() && !types.is_empty() && !types.iter().any(|it| it.starts_with("node."))
        {
            return Err(
                "the option tag passes only node.* messages, but the option type selects none of \
                 them; add a node.* type, or omit tag"
                    .to_owned(),
            );
        }
        Ok(settings)
    }

    /// Returns true if the URL's fragment has an option of a webhook.
    pub fn has_options(url: &Url) -> bool {
        let mut options = form_urlencoded::parse(url.fragment().unwrap_or_default().as_bytes());
        options.any(|(name, _)| OWN_OPTIONS.contains(&&*name) || FILTER_OPTIONS.contains(&&*name))
    }

    fn set_option(&mut self, name: &str, value: &str) -> Result<(), String> {
        let Filter { types, tenants, tags } = &mut self.filter;
        let mut values = value.split(',');
        match name {
            "secret-file" => self.secret_file = Some(parse_path(name, value)?),
            "ca-file" => self.ca_file = Some(parse_path(name, value)?),
            "offline-after" => {
                let seconds =
                    value.parse::<u32>().ok().filter(|s| OFFLINE_AFTER_RANGE_S.contains(s));
                let (min, max) = OFFLINE_AFTER_RANGE_S.into_inner();
                let invalid = || format!("offline-after must be {min} to {max} seconds");
                self.offline_after_ms = u64::from(seconds.ok_or_else(invalid)?) * 1000;
            }
            "type" => {
                values.clone().try_for_each(check_type)?;
                types.extend(values.map(str::to_owned));
            }
            "tenant" => {
                values.try_for_each(|it| name_check("tenant", it)).map_err(|e| e.to_string())?;
                tenants.extend(value.split(',').map(str::to_owned));
            }
            "tag" => {
                tags.extend(values.map(str::to_owned));
                tags_check(tags).map_err(|e| e.to_string())?;
            }
            // The name is not repeated, because it may be a part of the URL's secret.
            _ => {
                return Err("after # a webhook accepts only secret-file, ca-file, offline-after, \
                            type, tenant and tag"
                    .to_owned());
            }
        }
        Ok(())
    }

    /// The display form. It has no path, because chat services put the secret there.
    pub fn redacted(&self) -> String {
        format!("webhook+{}/…", self.url.origin().ascii_serialization())
    }
}

fn parse_path(option: &str, value: &str) -> Result<PathBuf, String> {
    // The value is not repeated, because it may be the secret itself.
    match path_mistake(value) {
        _ if !value.starts_with('/') => Err(format!("{option} must be an absolute file path")),
        Some(mistake) => Err(format!("{option}: {mistake}")),
        None => Ok(value.into()),
    }
}

fn check_type(text: &str) -> Result<(), String> {
    if is_type(text) {
        return Ok(());
    }
    Err(format!(
        "{text:?} is not a message type; use a name such as node.offline, token.created or user.*"
    ))
}

pub fn check_tenant_type(text: &str) -> Result<(), String> {
    check_type(text)?;
    if CLUSTER_NOUNS.iter().any(|noun| text.starts_with(noun)) {
        return Err(format!(
            "{text} concerns the cluster, so a tenant's webhook cannot receive it; omit this \
             type, or add a webhook to the controllers' settings with --sink"
        ));
    }
    Ok(())
}

fn is_type(text: &str) -> bool {
    let Some((noun, verb)) = text.split_once('.') else { return false };
    [OFFLINE, ONLINE, FAULTY, RECOVERED, PENDING_APPROVAL].contains(&text)
        || noun != "presence"
            && NOUNS.contains(&noun)
            && (verb == "*" || verbs_of(noun).contains(&verb))
}

impl Filter {
    /// Returns true if `earlier` passed a message that this filter does not.
    pub(super) fn is_narrower_than(&self, earlier: &Self) -> bool {
        let limits = |new: &[String], old: &[String]| old.is_empty() && !new.is_empty();
        limits(&self.types, &earlier.types)
            || limits(&self.tags, &earlier.tags)
            || earlier.types.iter().any(|it| !self.accepts_type(it, false))
            || earlier.tags.iter().any(|it| !self.accepts_tags(std::slice::from_ref(it)))
    }

    /// A routine event, such as a checkpoint, matches only its full name.
    pub(super) fn accepts_type(&self, kind: &str, is_routine: bool) -> bool {
        let covers = |it: &String| it.strip_suffix('*').is_some_and(|noun| kind.starts_with(noun));
        self.types.iter().any(|it| it == kind)
            || !is_routine && (self.types.is_empty() || self.types.iter().any(covers))
    }

    pub(super) fn accepts_tenant(&self, slug: &str) -> bool {
        self.tenants.is_empty() || self.tenants.iter().any(|it| it == slug)
    }

    pub(super) fn accepts_tags(&self, tags: &[String]) -> bool {
        self.tags.is_empty() || self.tags.iter().any(|it| tags.contains(it))
    }
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::webhook::settings::*;

    fn parse(options: &str) -> Result<WebhookSettings, String> {
        WebhookSettings::parse(format!("https://u:p@x.example/hush?k=1#{options}").parse().unwrap())
    }

    #[test]
    fn options_are_not_part_of_the_url() {
        let settings = parse("secret-file=/a/b&offline-after=30").unwrap();
        assert_eq!(settings.url.as_str(), "https://u:p@x.example/hush?k=1");
        assert_eq!(settings.redacted(), "webhook+https://x.example/…");
        assert_eq!(
            (settings.secret_file, settings.offline_after_ms),
            (Some("/a/b".into()), 30_000)
        );
        assert_eq!(parse("").unwrap().offline_after_ms, 120_000);
    }

    #[test]
    fn an_invalid_option_names_its_cause_and_no_secret() {
        for (options, cause) in [
            ("hush", "accepts only"),
            ("secret=hush", "accepts only"),
            ("secret-file=whsec_hush", "absolute file path"),
            ("ca-file=", "absolute file path"),
            ("offline-after=0", "1 to 604800"),
            ("offline-after=2m", "1 to 604800"),
            ("type=node.ofline", "\"node.ofline\" is not"),
            ("type=node.created,nodes.*", "\"nodes.*\" is not"),
            ("type=node.tagsChanged", "is not"),
            ("type=presence.changed", "is not"),
            ("type=node.", "is not"),
            ("type=", "is not"),
            ("type=user.*&tag=db", "only node.* messages"),
            ("tenant=", "tenant"),
            ("tag=tag:db", "tag"),
        ] {
            let error = parse(options).err().unwrap_or_default();
            assert!(error.contains(cause) && !error.contains("hush"), "{options}: {error}");
        }
    }

    #[test]
    fn a_filter_is_narrower_if_it_drops_any_message() {
        for (earlier, later, is_narrower) in [
            ("", "type=node.*", true),
            ("", "tag=db", true),
            ("type=node.*", "type=node.offline", true),
            ("type=node.offline", "type=user.*", true),
            ("tag=db,web", "tag=db", true),
            ("type=node.offline&tag=db", "type=node.*&tag=db,web", false),
            ("type=node.*&tag=db", "", false),
            ("type=node.*", "type=node.*", false),
        ] {
            let [old, new] = [earlier, later].map(|it| parse(it).unwrap().filter);
            assert_eq!(new.is_narrower_than(&old), is_narrower, "{earlier} to {later}");
        }
    }

    #[test]
    fn routine_events_match_only_their_full_name() {
        for (options, kind, is_routine, is_accepted) in [
            ("", "node.created", false, true),
            ("", "node.endpoints_changed", true, false),
            ("type=node.*", "node.offline", false, true),
            ("type=node.*", "node.endpoints_changed", true, false),
            ("type=node.endpoints_changed", "node.endpoints_changed", true, true),
            ("type=node.*", "token.created", false, false),
            ("type=node.online&type=api_key.created,user.*", "api_key.created", false, true),
        ] {
            let filter = parse(options).unwrap().filter;
            assert_eq!(filter.accepts_type(kind, is_routine), is_accepted, "{options} {kind}");
        }
    }
}
