//! The settings of Headscale's `config.yaml` that a takeover reads.

use serde_json::Value;
use std::path::{Path, PathBuf};

const KEY_LIFETIME: &str = "imported keys keep their expiry; set the key lifetime for new logins with `provider create --lifetime DAYS`, at most 180d";
const EPHEMERAL_TIMEOUT: &str = "set CVLAN_EPHEMERAL_TIMEOUT on the controllers";
/// Headscale applies this by default.
const VERIFIED_EMAIL: (&str, &str) = (
    "oidc.email_verified_required",
    "an identity provider admits unverified e-mail addresses by default; refuse them with \
     `provider create --require-claim email_verified=true`",
);
const TAILDROP: (&str, &str) = (
    "taildrop",
    "Taildrop is not turned on, because it bypasses access rules; turn it on with `cvlanctl cvlan \
     update NAME --taildrop on`",
);

/// Settings that are not imported, each with its replacement.
const NOT_IMPORTED: [(&str, &str); 17] = [
    (
        "dns.base_domain",
        "DNS names become NODE.CVLAN.internal; add old names that you still need with `cvlanctl \
         name add`",
    ),
    ("dns.nameservers.global", "clients use their own resolvers"),
    ("dns.nameservers.split", "use `cvlanctl domain add`"),
    ("dns.search_domains", "the search domain is CVLAN.internal"),
    ("dns.extra_records", "use `cvlanctl name add`"),
    ("dns.extra_records_path", "use `cvlanctl name add`"),
    ("derp.urls", "the controllers are the only relays"),
    ("derp.paths", "the controllers are the only relays"),
    (
        "oidc.issuer",
        "run `cvlanctl provider create` before the takeover, with the options that this report \
         lists for the other oidc settings; by default the provider admits every account",
    ),
    (
        "oidc.allowed_domains",
        "use `provider create --require-claim hd=DOMAIN` for one domain at Google; otherwise use a group and `--allow-group`",
    ),
    ("oidc.allowed_groups", "use `provider create --allow-group GROUP` for each group"),
    (
        "oidc.allowed_users",
        "put these users into a group at the provider, and use `provider create --allow-group GROUP`",
    ),
    ("oidc.expiry", KEY_LIFETIME),
    ("oidc.use_expiry_from_token", KEY_LIFETIME),
    ("node.expiry", KEY_LIFETIME),
    ("node.ephemeral.inactivity_timeout", EPHEMERAL_TIMEOUT),
    ("ephemeral_node_inactivity_timeout", EPHEMERAL_TIMEOUT),
];

/// Where Headscale reads its policy.
pub enum PolicySource {
    File(PathBuf),
    Database,
    None,
}

pub struct Config {
    root: Value,
    /// Relative paths begin here.
    directory: PathBuf,
}

impl Config {
    pub fn parse(text: &str, path: &Path) -> Result<Self, String> {
        // The lines after the first quote the file, which may contain passwords.
        let first_line = |error: serde_saphyr::Error| {
            error.to_string().trim_start_matches("error: ").lines().take(1).collect::<String>()
        };
        let root = serde_saphyr::from_str(text).map_err(first_line)?;
        let config = Self { root, directory: path.parent().unwrap_or(path).to_owned() };
        if config.text("prefixes.v4")?.is_empty() {
            return Err(
                "prefixes.v4 is missing; specify the config.yaml of a Headscale server with IPv4"
                    .to_owned(),
            );
        }
        Ok(config)
    }

    /// Headscale ignores the case of names. An empty setting counts as absent.
    fn value(&self, name: &str) -> Option<&Value> {
        let found = name.split('.').try_fold(&self.root, |parent, part| {
            let mut fields = parent.as_object()?.iter();
            fields.find(|(key, _)| key.eq_ignore_ascii_case(part)).map(|(_, value)| value)
        });
        found.filter(|value| match value {
            Value::Null => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            Value::Bool(_) | Value::Number(_) => true,
        })
    }

    /// Empty if the setting is absent.
    pub fn text(&self, name: &str) -> Result<&str, String> {
        self.value(name)
            .map_or(Some(""), Value::as_str)
            .ok_or_else(|| format!("{name} must be a string"))
    }

    fn path(&self, name: &str) -> Result<Option<PathBuf>, String> {
        let text = self.text(name)?;
        Ok((!text.is_empty()).then(|| self.directory.join(text)))
    }

    pub fn database(&self) -> Result<PathBuf, String> {
        if self.text("database.type")? == "postgres" {
            return Err("the database is PostgreSQL; copy it to SQLite as docs/reference/headscale.md shows, \
                        and specify the copy with --database".to_owned());
        }
        self.path("database.sqlite.path")?
            .ok_or_else(|| "database.sqlite.path is missing; use --database".to_owned())
    }

    pub fn noise_key(&self) -> Result<PathBuf, String> {
        self.path("noise.private_key_path")?
            .ok_or_else(|| "noise.private_key_path is missing; use --noise-key".to_owned())
    }

    pub fn policy(&self) -> Result<PolicySource, String> {
        match self.text("policy.mode")? {
            "" | "file" => {
                Ok(self.path("policy.path")?.map_or(PolicySource::None, PolicySource::File))
            }
            "database" => Ok(PolicySource::Database),
            other => Err(format!("policy.mode is {other:?}; expected file or database")),
        }
    }

    /// The settings in use that are not imported, each with its replacement.
    pub fn not_imported(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let is_off = |name: &str| self.value(name) == Some(&Value::Bool(false));
        let verifies_email = self.value("oidc.issuer").is_some() && !is_off(VERIFIED_EMAIL.0);
        let defaults = [
            verifies_email.then_some(VERIFIED_EMAIL),
            (!is_off("taildrop.enabled")).then_some(TAILDROP),
        ];
        NOT_IMPORTED
            .into_iter()
            .filter(move |(name, _)| self.value(name).is_some() && !is_off(name))
            .chain(defaults.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_skipped_restriction_is_reported_with_its_replacement() {
        for (settings, name, replacement) in [
            (
                "oidc: {allowed_domains: [example.com]}",
                "oidc.allowed_domains",
                Some("--require-claim"),
            ),
            ("oidc: {allowed_groups: [/vpn]}", "oidc.allowed_groups", Some("--allow-group")),
            ("oidc: {allowed_groups: []}", "oidc.allowed_groups", None),
            ("oidc: {allowed_users: [ann]}", "oidc.allowed_users", Some("--allow-group")),
            ("oidc: {expiry: 7d}", "oidc.expiry", Some("--lifetime")),
            (
                "oidc: {use_expiry_from_token: true}",
                "oidc.use_expiry_from_token",
                Some("--lifetime"),
            ),
            ("oidc: {use_expiry_from_token: false}", "oidc.use_expiry_from_token", None),
            ("oidc: {issuer: corp}", VERIFIED_EMAIL.0, Some("email_verified=true")),
            ("oidc: {issuer: corp, email_verified_required: false}", VERIFIED_EMAIL.0, None),
            ("", VERIFIED_EMAIL.0, None),
            ("node: {expiry: 7d}", "node.expiry", Some("--lifetime")),
            (
                "node: {ephemeral: {inactivity_timeout: 2m}}",
                "node.ephemeral.inactivity_timeout",
                Some("CVLAN_EPHEMERAL_TIMEOUT"),
            ),
        ] {
            let text = format!("prefixes: {{v4: 100.64.0.0/10}}\n{settings}");
            let config = Config::parse(&text, Path::new("config.yaml")).unwrap();
            let remedy = config.not_imported().find(|it| it.0 == name).map(|it| it.1);
            assert_eq!(remedy.is_some(), replacement.is_some(), "{settings}");
            assert!(
                remedy.zip(replacement).is_none_or(|(text, it)| text.contains(it)),
                "{settings}"
            );
        }
    }
}
