//! The settings of Headscale's `config.yaml` that a takeover reads.

use serde_json::Value;
use std::path::{Path, PathBuf};

const KEY_LIFETIME: &str = "imported keys keep their expiry; set that of later logins with `cvlanctl provider update --lifetime DAYS`";
const TAILDROP: (&str, &str) = (
    "taildrop",
    "it bypasses access rules; turn it on with `cvlanctl cvlan update NAME --taildrop on`",
);

/// Settings that are not imported, each with its replacement.
const NOT_IMPORTED: [(&str, &str); 14] = [
    ("dns.base_domain", "names become NODE.CVLAN.internal; keep others with `cvlanctl name add`"),
    ("dns.nameservers.global", "clients use their own resolvers"),
    ("dns.nameservers.split", "use `cvlanctl domain add`"),
    ("dns.search_domains", "the search domain is CVLAN.internal"),
    ("dns.extra_records", "use `cvlanctl name add`"),
    ("dns.extra_records_path", "use `cvlanctl name add`"),
    ("derp.urls", "the controllers are the only relays"),
    ("derp.paths", "the controllers are the only relays"),
    ("oidc.issuer", "run `cvlanctl provider create` before the takeover"),
    (
        "oidc.allowed_domains",
        "a provider admits every account by default; limit it with `--require-claim CLAIM=VALUE`, such as hd=DOMAIN",
    ),
    (
        "oidc.allowed_groups",
        "a provider admits every account by default; limit it with `--allow-group GROUP`",
    ),
    (
        "oidc.allowed_users",
        "a provider admits every account by default; put these users into a group, and use `--allow-group GROUP`",
    ),
    ("oidc.expiry", KEY_LIFETIME),
    ("node.expiry", KEY_LIFETIME),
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
        let has_taildrop = self.value("taildrop.enabled") != Some(&Value::Bool(false));
        NOT_IMPORTED
            .into_iter()
            .filter(|(name, _)| self.value(name).is_some())
            .chain(has_taildrop.then_some(TAILDROP))
    }
}
