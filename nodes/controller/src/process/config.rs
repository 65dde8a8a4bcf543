//! The controller's settings. Each is declared once in [`Settings`], which yields its flag,
//! environment variable, YAML key and help.
//!
//! ```text
//!  flags ─► environment (CVLAN_…) ─► YAML file (--config) ─► defaults        the first that is set wins
//!                                                              └─► Options: checked, what a controller runs with
//! ```

pub use crate::process::config_error::ConfigError;
use crate::process::external_ca::{parse_acme, parse_dns_listen, parse_step_ca};
use cvlan_admin::service::delivery::backup_dir::follower::{FOLLOW_INTERVAL, Recovery};
use cvlan_admin::service::delivery::backup_dir::schedule::Schedule;
use cvlan_core::name::{name_check, path_mistake};
use cvlan_os::Workers;
use cvlan_projections::PostgresUrl;
use cvlan_raft::LogStore;
use cvlan_relay::RateLimit;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::public_address::PublicAddress;
use cvlan_runtime::cluster::force::Force;
use cvlan_runtime::http::install;
use cvlan_runtime::http::proxied::TrustedProxies;
use cvlan_runtime::security::acme::AcmeSettings;
use cvlan_runtime::security::ca::{CertificateFiles, certificates_read, server_read};
use cvlan_runtime::service::agents::ephemeral;
use cvlan_runtime::service::agents::presence;
use cvlan_runtime::service::maintenance::certificates::step_ca::StepCaSettings;
use cvlan_runtime::service::observations::shared_store::StoreLimits;
use cvlan_runtime::service::sinks::{SINKS_MAX, Target, webhook};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{Deserializer, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU64;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

/// Maximum number of advertised URLs of one kind.
pub const URLS_MAX: usize = cvlan_core::system::URLS_MAX;
/// Maximum number of trusted proxy networks.
pub const PROXIES_MAX: usize = 64;

/// Each entry is `name: type, "VARIABLE", "VALUE"`, then optional clap attributes in brackets, then
/// an optional deserializer after `yaml`.
macro_rules! settings {
    ($($(#[doc = $help:tt])* $name:ident: $type:ty, $variable:tt, $value:tt $([$($more:tt)*])? $(yaml $reader:tt)?;)*) => {
        /// The settings from one source. `None` means not set.
        #[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "kebab-case")]
        pub struct Settings {
            $(
                $(#[doc = $help])*
                #[arg(long, env = $variable, value_name = $value, global = true $(, $($more)*)?)]
                #[serde(skip_serializing_if = "Option::is_none")]
                $(#[serde(default, deserialize_with = $reader)])?
                pub $name: Option<$type>,
            )*
            /// Recover from a permanent loss of quorum: continue with only this controller, as a
            /// new cluster. Without EPOCH, only show what would happen
            #[arg(long, env = "CVLAN_FORCE_NEW_CLUSTER", value_name = "EPOCH", num_args = 0..=1, require_equals = true, default_missing_value = "")]
            #[serde(skip)]
            pub force_new_cluster: Option<String>,
        }

        impl Settings {
            /// Fills unset values from `weaker`.
            pub fn or(self, weaker: Self) -> Self {
                Self {
                    $($name: self.$name.or(weaker.$name),)*
                    force_new_cluster: self.force_new_cluster,
                }
            }
        }
    };
}

settings! {
    /// Directory for the log, snapshots, views and keys [default: ./cvlan-data]
    data_dir: PathBuf, "CVLAN_DATA_DIR", "DIR";
    /// Storage engine of the log: wal or sled; it cannot be changed later [default: that of the
    /// existing log, otherwise wal]
    log_store: LogStore, "CVLAN_LOG_STORE", "wal|sled" [value_parser = trimmed::<LogStore>];
    /// Address of the admin listener: REST API and web UI, over TLS [default: 127.0.0.1:8443]
    listen: SocketAddr, "CVLAN_LISTEN", "ADDRESS:PORT" [value_parser = trimmed::<SocketAddr>];
    /// Certificate for browsers, for example from a public CA: PEM, with its chain. Other clients
    /// still get the cluster's own
    tls_cert: PathBuf, "CVLAN_TLS_CERT", "FILE";
    /// Private key for --tls-cert, in PEM; both files are reloaded when they change
    tls_key: PathBuf, "CVLAN_TLS_KEY", "FILE";
    /// Keep a world-readable copy of the cluster's CA certificate in this file
    ca_export: PathBuf, "CVLAN_CA_EXPORT", "FILE";
    /// Obtain and renew a certificate for browsers for these DNS names from an ACME server, such as
    /// Let's Encrypt. Port 80 of each name must reach --acme-listen
    acme_domain: Vec<String>, "CVLAN_ACME_DOMAIN", "NAME" [value_delimiter = ','] yaml "one_or_many";
    /// Directory URL of the ACME server, such as https://acme-v02.api.letsencrypt.org/directory. By
    /// setting it you agree to the server's terms
    acme_directory: String, "CVLAN_ACME_DIRECTORY", "URL";
    /// Contact e-mail address for the ACME account
    acme_contact: String, "CVLAN_ACME_CONTACT", "ADDRESS";
    /// CA certificates for verifying the ACME server, in PEM [default: the system's]
    acme_ca: PathBuf, "CVLAN_ACME_CA", "FILE";
    /// Address on which to serve ACME challenges, over plain HTTP [default with --acme-domain:
    /// [::]:80]
    acme_listen: SocketAddr, "CVLAN_ACME_LISTEN", "ADDRESS:PORT" [value_parser = trimmed::<SocketAddr>];
    /// Answer the DNS challenges for nodes' HTTPS certificates at these addresses of this host, on UDP
    /// and TCP; the default port is 53 (docs/https.md) [default: none]
    dns_listen: Vec<String>, "CVLAN_DNS_LISTEN", "ADDRESS:PORT" [value_delimiter = ','] yaml "one_or_many";
    /// Have this step-ca sign the certificates of machines and gateways, instead of the cluster's
    /// own CA
    step_ca: String, "CVLAN_STEP_CA", "URL";
    /// SHA-256 fingerprint of the root certificate of --step-ca, as printed by
    /// `step certificate fingerprint`
    step_ca_root: String, "CVLAN_STEP_CA_ROOT", "HEX";
    /// The X5C provisioner of --step-ca for this cluster [default with --step-ca: cvlan]
    step_ca_provisioner: String, "CVLAN_STEP_CA_PROVISIONER", "NAME";
    /// Address of the agent listener, to which machines connect over TLS [default: 127.0.0.1:8444]
    node_listen: SocketAddr, "CVLAN_NODE_LISTEN", "ADDRESS:PORT" [value_parser = trimmed::<SocketAddr>];
    /// Address for /metrics, /livez and /readyz, over plain HTTP [default: 127.0.0.1:9443]
    metrics_listen: SocketAddr, "CVLAN_METRICS_LISTEN", "ADDRESS:PORT" [value_parser = trimmed::<SocketAddr>];
    /// Address of the peer listener, to which other controllers connect over mutual TLS [default:
    /// 127.0.0.1:8445]
    cluster_listen: SocketAddr, "CVLAN_CLUSTER_LISTEN", "ADDRESS:PORT" [value_parser = trimmed::<SocketAddr>];
    /// Address at which other controllers reach --cluster-listen [default: that of
    /// --cluster-listen]
    advertise_cluster: String, "CVLAN_ADVERTISE_CLUSTER", "HOST:PORT";
    /// Join an existing cluster through these members. Existing members also try these addresses, so they can
    /// find each other after all addresses have changed [default: those in the token]
    join: Vec<String>, "CVLAN_JOIN", "HOST:PORT" [value_delimiter = ','] yaml "one_or_many";
    /// Join token from `cvlanctl cluster add NAME`; not needed once the controller has joined
    join_token: String, "CVLAN_JOIN_TOKEN", "cvm_…" [hide_env_values = true];
    /// File that contains the join token; a missing file means no token
    join_token_file: PathBuf, "CVLAN_JOIN_TOKEN_FILE", "FILE";
    /// Do not start a new cluster in an empty data directory while a controller responds at one of
    /// these addresses. This protects the first controller if it loses its data
    found_unless: Vec<String>, "CVLAN_FOUND_UNLESS", "HOST:PORT" [value_delimiter = ','] yaml "one_or_many";
    /// URLs at which users reach the API [default: https:// and the address of --listen]
    advertise_api: Vec<String>, "CVLAN_ADVERTISE_API", "URL" [value_delimiter = ','] yaml "one_or_many";
    /// URLs at which machines reach --node-listen; tokens contain them [default: https:// and the
    /// address of --node-listen]
    advertise_node: Vec<String>, "CVLAN_ADVERTISE_NODE", "URL" [value_delimiter = ','] yaml "one_or_many";
    /// The public address of a controller's or gateway's name, if this host's DNS servers return
    /// only a private one. Tailscale apps need it
    public_address: Vec<String>, "CVLAN_PUBLIC_ADDRESS", "NAME=ADDRESS" [value_delimiter = ','] yaml "one_or_many";
    /// Kernel offloads that machines must disable, for kernels that corrupt batched packets:
    /// udp-send, udp-receive, tun-tcp, tun-udp. Applies to machines that sync with this member
    offloads_off: Vec<String>, "CVLAN_MACHINES_OFFLOADS_OFF", "NAME" [value_delimiter = ',', value_parser = ["udp-send", "udp-receive", "tun-tcp", "tun-udp"]] yaml "one_or_many";
    /// Write periodic backups of the log to this directory; each is verified after writing
    backup_dir: PathBuf, "CVLAN_BACKUP_DIR", "DIR";
    /// The backup directory if no flag, variable or file sets --backup-dir; `setup` sets it
    backup_dir_default: PathBuf, "CVLAN_BACKUP_DIR_DEFAULT", "DIR";
    /// Seconds between backups [default: 86400, a day]
    backup_every: NonZeroU64, "CVLAN_BACKUP_EVERY", "SECONDS" [value_parser = trimmed::<NonZeroU64>];
    /// Number of backups to keep in --backup-dir [default: 7]
    backup_keep: NonZeroU64, "CVLAN_BACKUP_KEEP", "N" [value_parser = trimmed::<NonZeroU64>];
    /// The recovery key's public half, and a secret that authenticates the backup. With it, --backup-dir also gets
    /// every new event, and the encrypted keys and settings; `setup` and `recovery-key` set it
    backup_recipient: String, "CVLAN_BACKUP_RECIPIENT", "age1…" [hide_env_values = true];
    /// With --backup-recipient, seconds between two additions of events, at most 20 [default: 20]
    backup_events_every: NonZeroU64, "CVLAN_BACKUP_EVENTS_EVERY", "SECONDS" [value_parser = trimmed::<NonZeroU64>];
    /// With --backup-recipient, also back up this encrypted copy of the host's settings and gateway;
    /// the systemd unit sets it
    backup_host_bundle: PathBuf, "CVLAN_BACKUP_HOST_BUNDLE", "FILE";
    /// Delete events older than this many days; the current settings are not affected. 0 keeps
    /// all history [default: 90]
    history_days: u32, "CVLAN_HISTORY_DAYS", "DAYS" [value_parser = trimmed::<u32>];
    /// Before pruning history, write it to this directory as a verifiable export
    history_export: PathBuf, "CVLAN_HISTORY_EXPORT", "DIR";
    /// Remove recorded flows after this many days [default: 30]
    flow_days: NonZeroU64, "CVLAN_FLOW_DAYS", "DAYS" [value_parser = trimmed::<NonZeroU64>];
    /// Limit the recorded flows of all tenants to this size, and to a quarter of the disk; the largest tenant loses its
    /// oldest flows first [default: 10240]
    flow_mib: NonZeroU64, "CVLAN_FLOW_MIB", "MIB" [value_parser = trimmed::<NonZeroU64>];
    /// Emulate an older version with this maximum feature level, to test an upgrade
    play_level: u32, "CVLAN_PLAY_LEVEL", "LEVEL" [hide = true, value_parser = trimmed::<u32>];
    /// Stream the audit log to a sink: file:/PATH[?rotate=BYTES&keep=N], https://URL, http://URL,
    /// syslog+tls://HOST:PORT, syslog+tcp://HOST:PORT, or webhook+https://URL[#OPTIONS] for single
    /// messages (docs/webhooks.md); may be repeated. With the prefix logins+, flows+ or both, a file,
    /// HTTP or syslog sink receives those records instead of events. With ecs+flows+, it receives
    /// flows that a SIEM can sum (docs/siem.md)
    sink: Vec<String>, "CVLAN_SINK", "SINK" [value_delimiter = ' ', hide_env_values = true] yaml "one_or_many";
    /// CA certificates for verifying TLS sinks other than webhooks, in PEM
    sink_ca: PathBuf, "CVLAN_SINK_CA", "FILE";
    /// Client certificate for sinks that request one: PEM, with its chain
    sink_cert: PathBuf, "CVLAN_SINK_CERT", "FILE";
    /// Private key for --sink-cert, in PEM; both files are reloaded for each connection
    sink_key: PathBuf, "CVLAN_SINK_KEY", "FILE";
    /// Also maintain the SQL views in PostgreSQL 15 or newer:
    /// postgres://USER:PASSWORD@HOST:PORT/DATABASE[?sslmode=…] [default: sqlite]
    views: String, "CVLAN_VIEWS", "sqlite|URL" [hide_env_values = true];
    /// Mark a cluster member's machines offline once that member has been unreachable for this many
    /// seconds. An isolated member sends its machines to other controllers after a tenth of this
    /// time [default: 60]
    presence_expiry: NonZeroU64, "CVLAN_PRESENCE_EXPIRY", "SECONDS" [value_parser = trimmed::<NonZeroU64>];
    /// Remove an ephemeral node once it has been offline for this many seconds [default: 600]
    ephemeral_timeout: NonZeroU64, "CVLAN_EPHEMERAL_TIMEOUT", "SECONDS" [value_parser = trimmed::<NonZeroU64>];
    /// Addresses and networks of your reverse proxies and load balancers. Only they may supply the
    /// client's address, through Forwarded, X-Forwarded-For or the PROXY protocol
    trusted_proxies: Vec<String>, "CVLAN_TRUSTED_PROXIES", "CIDR" [value_delimiter = ','] yaml "one_or_many";
    /// The tenant that the login page offers first; every visitor sees its name [default: the only
    /// tenant, if it has an identity provider]
    login_tenant: String, "CVLAN_LOGIN_TENANT", "TENANT";
    /// Send HSTS, so that browsers use only HTTPS for this host name, on every port, for this many
    /// seconds [default: no HSTS]
    hsts_max_age: NonZeroU64, "CVLAN_HSTS_MAX_AGE", "SECONDS" [value_parser = trimmed::<NonZeroU64>];
    /// Relay encrypted packets between machines that have no direct path [default: on]
    relay: Switch, "CVLAN_RELAY", "on|off" [value_parser = trimmed::<Switch>];
    /// What one machine or app may send through this controller's relay, in Mbit/s; 0 means no
    /// limit [default: 100]
    relay_rate_limit: u32, "CVLAN_RELAY_RATE_LIMIT", "MBITS" [value_parser = trimmed::<u32>];
    /// Number of threads of the UDP relay, from 1 to 64. `auto` is one for each usable core, up to 8
    /// [default: auto]
    relay_workers: String, "CVLAN_RELAY_WORKERS", "NUMBER";
    /// Name of this controller's location, such as sgp. Apps use a relay of the nearest location;
    /// the controllers without a name count as one location
    location: String, "CVLAN_LOCATION", "NAME";
}

/// On or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Switch {
    /// on
    On,
    /// off
    Off,
}

impl FromStr for Switch {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "on" => Ok(Self::On),
            "off" => Ok(Self::Off),
            _ => Err("expected on or off"),
        }
    }
}

/// Parses a value without surrounding whitespace, which files from other systems often add.
fn trimmed<T: FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}

/// Deserializes a YAML list. A single value needs no brackets.
fn one_or_many<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    struct StringListVisitor;
    impl<'de> Visitor<'de> for StringListVisitor {
        type Value = Option<Vec<String>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string, or a list of strings such as [a, b]")
        }

        fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
            Ok(Some(vec![text.to_owned()]))
        }

        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(items)).map(Some)
        }
    }
    from.deserialize_any(StringListVisitor)
}

const DAY_MS: u64 = 24 * 3600 * 1000;
/// How long after upgrading a single controller it can still be rolled back to the older version.
const ROLLBACK_WINDOW_MS: u64 = 3600 * 1000;
/// Default interval between backups.
const BACKUP_EVERY_S: u64 = 24 * 3600;
/// Default number of backups to keep.
const BACKUP_KEEP: u64 = 7;

/// The validated and complete [`Settings`] that a controller runs with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The effective settings, without secrets.
    pub redacted: Settings,
    /// Directory for the log, snapshots, views and keys.
    pub data_dir: PathBuf,
    /// Directory of the install files for new machines. It need not exist.
    pub install_dir: PathBuf,
    /// The log's storage engine; `None` uses that of the existing log.
    pub log_store: Option<LogStore>,
    /// The admin listener. Port 0 selects any free port, here and below.
    pub listen: SocketAddr,
    /// The certificate for browsers; `None` uses the cluster's own.
    pub certificate: Option<CertificateFiles>,
    /// The ACME settings, if the certificate for browsers comes from an ACME server.
    pub acme: Option<AcmeSettings>,
    /// The addresses of the name server for the tenants' zones; empty turns it off.
    pub dns_listen: Vec<SocketAddr>,
    /// The external CA for machines and gateways.
    pub step_ca: Option<StepCaSettings>,
    /// The agent listener.
    pub node_listen: SocketAddr,
    /// The listener for probes and Prometheus.
    pub metrics_listen: SocketAddr,
    /// The peer listener.
    pub cluster_listen: SocketAddr,
    /// The advertised HOST:PORT of the peer listener; `None` uses its listen address.
    pub advertise_cluster: Option<String>,
    /// Members to join through; empty uses those in the token.
    pub join: Vec<String>,
    /// Joins this directory to an existing cluster, once.
    pub join_token: Option<String>,
    /// No new cluster is founded if a controller responds at one of these addresses.
    pub found_unless: Vec<String>,
    /// Forces a new cluster with only this member.
    pub force: Option<Force>,
    /// The advertised URLs of the API; empty uses the listen address.
    pub advertise_api: Vec<String>,
    /// The advertised URLs of the agent listener; empty uses the listen address.
    pub advertise_node: Vec<String>,
    pub public_addresses: Vec<PublicAddress>,
    /// The offloads that machines must disable.
    pub offloads_off: Vec<String>,
    /// The audit log sinks.
    pub sinks: Vec<Target>,
    /// The CA certificates for TLS sinks, in PEM.
    pub sink_ca: Option<PathBuf>,
    /// The client certificate for TLS sinks that request one.
    pub sink_certificate: Option<CertificateFiles>,
    /// The optional PostgreSQL view.
    pub views: Option<PostgresUrl>,
    /// The schedule of automatic backups.
    pub backup: Option<Schedule>,
    /// Has no effect without `backup`.
    pub recovery: Option<Recovery>,
    /// The directory to which history is exported before it is pruned.
    pub history_export: Option<PathBuf>,
    pub log_limits: cvlan_raft::Limits,
    pub observations: StoreLimits,
    /// A member's machines are marked offline once it has been unreachable for this long.
    pub presence_expiry: Duration,
    /// An ephemeral node is removed once it has been offline for this long.
    pub ephemeral_timeout: Duration,
    /// Interval for writing logins to the log; `None` in tests, which count events.
    pub login_report_interval: Option<Duration>,
    /// Proxies that may supply a client's address.
    pub trusted_proxies: TrustedProxies,
    /// The HSTS max-age; `None` disables HSTS.
    pub hsts_max_age: Option<Duration>,
    /// Whether to relay packets between machines that have no direct path.
    pub relay: bool,
    pub relay_rate_limit: RateLimit,
    pub relay_workers: Workers,
    /// The DERP region of this controller; empty for the default one.
    pub location: String,
    /// Whether to rate-limit unauthenticated requests. Only tests and benchmarks disable this.
    pub rate_limits: bool,
}

impl Settings {
    /// Reads a YAML file. An unknown key is an error.
    pub fn read_file(path: &Path) -> Result<Self, ConfigError> {
        let file = path.display().to_string();
        let text = std::fs::read_to_string(path)
            .map_err(|source| ConfigError::File { file: file.clone(), source })?;
        let text = text.trim_start_matches('\u{feff}');
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        // Templates often quote every value.
        let options = serde_saphyr::options! { coerce_quoted_scalars: true };
        // The snippet quotes neighbouring lines, which may hold secrets.
        serde_saphyr::from_str_with_options(text, options).map_err(|e| ConfigError::Yaml {
            file,
            detail: yaml_detail(&e.without_snippet().to_string()),
        })
    }

    /// Returns the default settings.
    pub fn defaults() -> Self {
        let local = |port| Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        Self {
            data_dir: Some("./cvlan-data".into()),
            listen: local(8443),
            node_listen: local(8444),
            metrics_listen: local(9443),
            cluster_listen: local(8445),
            history_days: Some(90),
            views: Some("sqlite".to_owned()),
            presence_expiry: NonZeroU64::new(presence::EXPIRY.as_secs()),
            ephemeral_timeout: NonZeroU64::new(ephemeral::TIMEOUT.as_secs()),
            relay: Some(Switch::On),
            relay_rate_limit: Some(RateLimit::CONTROLLER_DEFAULT.0),
            relay_workers: Some("auto".to_owned()),
            ..Self::default()
        }
    }

    /// Returns the normalised effective settings. An empty value counts as unset, because unit
    /// files and compose files often leave variables empty.
    pub fn effective(self) -> Result<Self, ConfigError> {
        let text = |given: Option<String>| {
            given.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
        };
        // The file may use the same delimited form as the environment.
        let split = |given: Option<Vec<String>>, delimiter: char| {
            let given = given.unwrap_or_default();
            let given = given.iter().flat_map(|one| one.split(delimiter));
            let given: Vec<_> = given.filter_map(|one| text(Some(one.to_owned()))).collect();
            Some(given).filter(|given| !given.is_empty())
        };
        let list = |given| split(given, ',');
        let urls = |flag, given| list(given).map(|urls| parse_urls(flag, urls)).transpose();
        let (dir, file) = (PathKind::Dir, PathKind::File);
        let set = Self {
            data_dir: path("--data-dir", self.data_dir, dir)?,
            tls_cert: path("--tls-cert", self.tls_cert, file)?,
            tls_key: path("--tls-key", self.tls_key, file)?,
            ca_export: path("--ca-export", self.ca_export, file)?,
            acme_domain: list(self.acme_domain),
            acme_directory: text(self.acme_directory),
            acme_contact: text(self.acme_contact),
            acme_ca: path("--acme-ca", self.acme_ca, file)?,
            dns_listen: list(self.dns_listen),
            step_ca: text(self.step_ca),
            step_ca_root: text(self.step_ca_root),
            step_ca_provisioner: text(self.step_ca_provisioner),
            backup_dir: match path("--backup-dir", self.backup_dir, dir)? {
                None => path("--backup-dir-default", self.backup_dir_default, dir)?,
                chosen => chosen,
            },
            backup_dir_default: None,
            backup_recipient: text(self.backup_recipient),
            backup_host_bundle: path("--backup-host-bundle", self.backup_host_bundle, file)?,
            history_export: path("--history-export", self.history_export, dir)?,
            join_token_file: path("--join-token-file", self.join_token_file, file)?,
            sink_ca: path("--sink-ca", self.sink_ca, file)?,
            sink_cert: path("--sink-cert", self.sink_cert, file)?,
            sink_key: path("--sink-key", self.sink_key, file)?,
            advertise_cluster: text(self.advertise_cluster),
            join: list(self.join),
            found_unless: list(self.found_unless),
            join_token: text(self.join_token),
            advertise_api: urls("--advertise-api", self.advertise_api)?,
            advertise_node: urls("--advertise-node", self.advertise_node)?,
            public_address: list(self.public_address),
            offloads_off: list(self.offloads_off),
            sink: split(self.sink, ' '),
            views: text(self.views),
            login_tenant: text(self.login_tenant),
            location: text(self.location),
            trusted_proxies: list(self.trusted_proxies),
            ..self
        };
        let backups = set.backup_dir.as_ref().map(|_| Self {
            backup_every: NonZeroU64::new(BACKUP_EVERY_S),
            backup_keep: NonZeroU64::new(BACKUP_KEEP),
            ..Self::default()
        });
        let acme = set.acme_domain.as_ref().map(|_| Self {
            acme_listen: Some(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 80))),
            ..Self::default()
        });
        let step_ca = set
            .step_ca
            .as_ref()
            .map(|_| Self { step_ca_provisioner: Some("cvlan".to_owned()), ..Self::default() });
        let defaults = backups.unwrap_or_default().or(acme.unwrap_or_default());
        let defaults = defaults.or(step_ca.unwrap_or_default());
        Ok(set.or(defaults).or(Self::defaults()))
    }

    /// Validates the settings and fills in the defaults.
    pub fn options(self) -> Result<Options, ConfigError> {
        let set = self.effective()?;
        let effective = set.clone();
        let recovery = parse_recovery(&set)?;
        let (acme, step_ca) = (parse_acme(&set)?, parse_step_ca(&set)?);
        if let Some(location) = &set.location {
            name_check("--location", location)
                .map_err(|_| ConfigError::Location(location.clone()))?;
        }
        let join = set.join.unwrap_or_default();
        for address in &join {
            check_address("--join", address)?;
        }
        if let Some(address) = &set.advertise_cluster {
            check_address("--advertise-cluster", address)?;
        }
        let backup = match (set.backup_dir, set.backup_every, set.backup_keep) {
            (Some(dir), Some(every), Some(keep)) => {
                let (every, keep) = (Duration::from_secs(every.get()), keep.get() as usize);
                Some(Schedule { dir, interval: every, retain: keep })
            }
            (None, None, None) => None,
            _ => return Err(ConfigError::NoBackupDir),
        };
        let listen = |address: Option<SocketAddr>| {
            address.unwrap_or_else(|| SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
        };
        let days = set.history_days.unwrap_or_default();
        let log_limits = cvlan_raft::Limits {
            history_ms: u64::from(days) * DAY_MS,
            level_hold_ms: ROLLBACK_WINDOW_MS,
            level: set.play_level,
            ..cvlan_raft::Limits::default()
        };
        let seconds = |given: Option<NonZeroU64>| given.map(|s| Duration::from_secs(s.get()));
        let sinks = parse_sinks(set.sink.unwrap_or_default(), set.sink_ca.is_some())?;
        let views = parse_views(set.views.as_deref())?;
        let redacted_sinks: Vec<_> = sinks.iter().map(Target::redacted).collect();
        let redacted = Self {
            // A secret, and consumed once the controller has joined.
            join_token: None,
            force_new_cluster: None,
            backup_recipient: recovery.as_ref().map(|it| it.recipient.public.to_string()),
            sink: (!sinks.is_empty()).then_some(redacted_sinks),
            views: Some(views.as_ref().map_or_else(|| "sqlite".to_owned(), ToString::to_string)),
            ..effective
        };
        Ok(Options {
            redacted,
            data_dir: set.data_dir.unwrap_or_default(),
            install_dir: install::install_dir(&std::env::current_exe().unwrap_or_default()),
            log_store: set.log_store,
            listen: listen(set.listen),
            certificate: pair(TLS_FILES, set.tls_cert, set.tls_key)?,
            acme,
            dns_listen: parse_dns_listen(&set.dns_listen.unwrap_or_default())?,
            step_ca,
            node_listen: listen(set.node_listen),
            metrics_listen: listen(set.metrics_listen),
            cluster_listen: listen(set.cluster_listen),
            advertise_cluster: set.advertise_cluster,
            join,
            join_token: set.join_token.or_else(|| read_token(&set.join_token_file?)),
            found_unless: set.found_unless.unwrap_or_default(),
            force: parse_force(set.force_new_cluster.as_deref())?,
            advertise_api: set.advertise_api.unwrap_or_default(),
            advertise_node: set.advertise_node.unwrap_or_default(),
            public_addresses: parse_public_addresses(set.public_address.unwrap_or_default())?,
            offloads_off: set.offloads_off.unwrap_or_default(),
            sinks,
            sink_ca: set.sink_ca,
            sink_certificate: pair(SINK_FILES, set.sink_cert, set.sink_key)?,
            views,
            backup,
            recovery,
            history_export: set.history_export,
            observations: StoreLimits {
                flows_ms: set.flow_days.map_or(30, u64::from).saturating_mul(DAY_MS),
                flow_bytes: set.flow_mib.map_or(10_240, u64::from).saturating_mul(1 << 20),
                logins_ms: log_limits.history_ms,
            },
            log_limits,
            presence_expiry: seconds(set.presence_expiry).unwrap_or(presence::EXPIRY),
            ephemeral_timeout: seconds(set.ephemeral_timeout).unwrap_or(ephemeral::TIMEOUT),
            login_report_interval: Some(
                cvlan_admin::service::resources::user_details::REPORT_INTERVAL,
            ),
            trusted_proxies: parse_proxies(&set.trusted_proxies.unwrap_or_default())?,
            hsts_max_age: seconds(set.hsts_max_age),
            relay: set.relay != Some(Switch::Off),
            relay_rate_limit: set.relay_rate_limit.map_or(RateLimit::CONTROLLER_DEFAULT, RateLimit),
            relay_workers: (set.relay_workers.as_deref().unwrap_or("auto").parse())
                .map_err(ConfigError::RelayWorkers)?,
            location: set.location.unwrap_or_default(),
            rate_limits: true,
        })
    }

    /// Serializes the settings as a YAML file.
    pub fn yaml(&self) -> String {
        serde_saphyr::to_string(self).unwrap_or_else(|error| error.to_string())
    }
}

/// A missing file means that the token has not arrived yet, or is no longer needed.
fn read_token(file: &Path) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    Some(text.trim().to_owned()).filter(|token| !token.is_empty())
}

impl Options {
    /// Checks the files that the settings refer to, and returns warnings.
    pub fn check_files(&self) -> Result<Vec<String>, ConfigError> {
        let mut warnings = Vec::new();
        let certificates = [
            (TLS_FILES, &self.certificate, "cvlan-api cannot start without it"),
            (SINK_FILES, &self.sink_certificate, SINK_FILE_MISSING),
        ];
        for ((flag, key_flag), files, consequence) in certificates {
            let Some(files) = files else { continue };
            let missing = missing([&files.certificate, &files.key], consequence);
            if !missing.is_empty() {
                warnings.extend(missing);
                continue;
            }
            let flag = format!("{flag}, {key_flag}");
            let loaded =
                files.read().map_err(|source| ConfigError::Certificate { flag, source })?;
            warnings.extend(loaded.warnings);
            let leaf = loaded.certified.cert.first().and_then(|leaf| server_read(leaf));
            if leaf.is_some_and(|leaf| leaf.not_after_ms <= now_ms()) {
                warnings.push(format!(
                    "{}: this certificate has expired; renew it",
                    files.certificate.display()
                ));
            }
        }
        let acme_ca = self.acme.as_ref().and_then(|acme| acme.ca.as_ref());
        for (flag, file, consequence) in [
            ("--sink-ca", self.sink_ca.as_ref(), SINK_FILE_MISSING),
            ("--acme-ca", acme_ca, "the ACME server cannot be verified without it"),
        ] {
            let Some(file) = file else { continue };
            let missing = missing([file], consequence);
            if missing.is_empty() {
                let flag = flag.to_owned();
                certificates_read(file)
                    .map_err(|source| ConfigError::Certificate { flag, source })?;
            }
            warnings.extend(missing);
        }
        let webhooks = self.sinks.iter().filter_map(Target::webhook);
        warnings.extend(webhooks.filter_map(|settings| webhook::check_files(settings).err()));
        Ok(warnings)
    }
}

/// The flags for a certificate and its key.
const TLS_FILES: (&str, &str) = ("--tls-cert", "--tls-key");
const SINK_FILES: (&str, &str) = ("--sink-cert", "--sink-key");
/// The consequence of a missing sink TLS file.
const SINK_FILE_MISSING: &str = "TLS sinks receive no events without it";

/// Pairs a certificate with its key. Either alone is an error.
fn pair(
    (certificate_flag, key_flag): (&'static str, &'static str),
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
) -> Result<Option<CertificateFiles>, ConfigError> {
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(CertificateFiles { certificate, key })),
        (None, None) => Ok(None),
        (Some(_), None) | (None, Some(_)) => {
            Err(ConfigError::HalfCertificate(certificate_flag, key_flag))
        }
    }
}

/// Returns a warning for each missing file. It is not an error, because settings may be checked on
/// a different host.
fn missing<const N: usize>(files: [&PathBuf; N], consequence: &str) -> Vec<String> {
    let missing = files.into_iter().filter(|file| !file.exists());
    missing.map(|file| format!("{}: file not found; {consequence}", file.display())).collect()
}

/// The expected type of a path.
#[derive(Clone, Copy)]
enum PathKind {
    Dir,
    File,
}

/// Validates a path and strips trailing line endings. A file with Windows line endings leaves one
/// on each value, which would select a new, empty directory.
fn path(
    flag: &'static str,
    given: Option<PathBuf>,
    kind: PathKind,
) -> Result<Option<PathBuf>, ConfigError> {
    let Some(given) = given else { return Ok(None) };
    let bytes = given.as_os_str().as_bytes();
    let end = bytes.iter().rposition(|b| !b"\r\n".contains(b)).map_or(0, |last| last + 1);
    let bytes = bytes.get(..end).unwrap_or_default();
    if bytes.iter().all(|b| *b == b' ') {
        return Ok(None);
    }
    let trimmed_path = PathBuf::from(OsStr::from_bytes(bytes));
    // An older version may have created a directory whose name includes the line ending. Do not
    // silently abandon it.
    let is_legacy = trimmed_path != given && given.exists();
    let fault = path_mistake(&if is_legacy { &given } else { &trimmed_path }.to_string_lossy());
    // An existing path is accepted with any name, unless it has control characters.
    let is_existing =
        !is_legacy && !bytes.iter().any(u8::is_ascii_control) && trimmed_path.exists();
    let fault = fault.filter(|_| !is_existing).or_else(|| match kind {
        PathKind::Dir if trimmed_path.is_file() => {
            Some("the path is a file, but a directory is required")
        }
        PathKind::File if trimmed_path.is_dir() => {
            Some("the path is a directory, but a file is required")
        }
        PathKind::Dir | PathKind::File => None,
    });
    match fault {
        Some(fault) => Err(ConfigError::Path { flag, path: given, fault }),
        None => Ok(Some(trimmed_path)),
    }
}

fn parse_recovery(set: &Settings) -> Result<Option<Recovery>, ConfigError> {
    let Some(recipient) = &set.backup_recipient else { return Ok(None) };
    let interval =
        set.backup_events_every.map_or(FOLLOW_INTERVAL, |it| Duration::from_secs(it.get()));
    if interval > FOLLOW_INTERVAL {
        return Err(ConfigError::BackupEventsInterval(FOLLOW_INTERVAL.as_secs()));
    }
    // A restored controller joins no cluster, and may run in another directory and without systemd.
    let restorable = Settings {
        data_dir: None,
        backup_host_bundle: None,
        join: None,
        join_token: None,
        join_token_file: None,
        ..set.clone()
    };
    Ok(Some(Recovery {
        recipient: recipient.parse().map_err(|_| ConfigError::BackupRecipient)?,
        settings: restorable.yaml(),
        host_bundle: set.backup_host_bundle.clone(),
        interval,
    }))
}

fn parse_force(given: Option<&str>) -> Result<Option<Force>, ConfigError> {
    match given {
        None => Ok(None),
        Some("") => Ok(Some(Force::DryRun)),
        Some(text) => match text.parse() {
            Ok(left) => Ok(Some(Force::Apply(left))),
            Err(_) => Err(ConfigError::Epoch(text.to_owned())),
        },
    }
}

fn parse_sinks(given: Vec<String>, has_ca: bool) -> Result<Vec<Target>, ConfigError> {
    let mut sinks: Vec<Target> = Vec::new();
    for text in &given {
        let sink = Target::parse(text)?;
        if sink.needs_ca() && !has_ca {
            return Err(ConfigError::NoSinkCa(sink.redacted()));
        }
        if let Some(other) = sinks.iter().find(|other| other.clashes(&sink)) {
            return Err(ConfigError::SinksClash(other.redacted(), sink.redacted()));
        }
        sinks.push(sink);
    }
    if sinks.len() > SINKS_MAX { Err(ConfigError::TooManySinks(sinks.len())) } else { Ok(sinks) }
}

/// Parses `--views`. Every member has the SQLite view and serves lists from it; PostgreSQL is
/// additional.
fn parse_views(given: Option<&str>) -> Result<Option<PostgresUrl>, ConfigError> {
    match given {
        None | Some("sqlite") => Ok(None),
        Some(url) => url.parse().map(Some).map_err(ConfigError::Views),
    }
}

fn parse_proxies(given: &[String]) -> Result<TrustedProxies, ConfigError> {
    if given.len() > PROXIES_MAX {
        return Err(ConfigError::TooManyProxies(given.len()));
    }
    TrustedProxies::parse(given).map_err(ConfigError::Proxy)
}

fn parse_public_addresses(given: Vec<String>) -> Result<Vec<PublicAddress>, ConfigError> {
    let parse = |text: String| PublicAddress::parse(&text).ok_or(ConfigError::PublicAddress(text));
    given.into_iter().map(parse).collect()
}

fn check_address(flag: &'static str, address: &str) -> Result<(), ConfigError> {
    cvlan_core::member::address_check(address)
        .map_err(|r| ConfigError::Address { flag, detail: r.detail })
}

/// Validates and normalises controller URLs.
pub fn parse_urls(flag: &'static str, urls: Vec<String>) -> Result<Vec<String>, ConfigError> {
    if urls.len() > URLS_MAX {
        return Err(ConfigError::TooManyUrls { flag, count: urls.len() });
    }
    // Scheme and host are case-insensitive, but clients compare URLs as strings.
    let read = |url: String| {
        let uri: Option<http::Uri> = url.parse().ok();
        let uri = uri.filter(|u| {
            u.scheme_str() == Some("https")
                && u.host().is_some_and(|h| !h.is_empty())
                && u.path_and_query().is_none_or(|p| p.as_str() == "/")
        });
        match uri.as_ref().and_then(http::Uri::authority) {
            Some(authority) => Ok(format!("https://{}", authority.as_str().to_lowercase())),
            None => Err(ConfigError::Url { flag, url }),
        }
    };
    urls.into_iter().map(read).collect()
}

/// Returns the YAML parser's message on one line, without Rust's types and the hidden setting.
fn yaml_detail(text: &str) -> String {
    let number = "expected a whole number without a unit (see cvlan-api --help)";
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.replace(", `play-level`", "")
        .replace("invalid u64", number)
        .replace("invalid u32", number)
        .replace("a nonzero u64", "at least 1")
}

#[cfg(test)]
mod tests {
    use crate::process::config::*;

    fn file(text: &str) -> Result<Settings, ConfigError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cvlan.yaml");
        std::fs::write(&path, text).unwrap();
        Settings::read_file(&path)
    }

    #[test]
    fn higher_precedence_wins_and_defaults_fill_the_rest() {
        let yaml =
            file("data-dir: /srv/cvlan\nlisten: 127.0.0.1:1\nadvertise-node: [https://a:8444/]\n")
                .unwrap();
        let flags = Settings { listen: Some(([127, 0, 0, 1], 2).into()), ..Settings::default() };
        let options = flags.or(yaml).options().unwrap();
        assert_eq!(options.data_dir, PathBuf::from("/srv/cvlan"));
        assert_eq!(options.listen.port(), 2);
        assert_eq!(options.node_listen, Settings::defaults().node_listen.unwrap());
        assert_eq!(options.advertise_node, ["https://a:8444"]);
        assert_eq!(file("").unwrap(), Settings::default());
        let sinks = ["https://x.example/in?a=1", "https://x.example/in?a=2"];
        let sink = Some(sinks.map(str::to_owned).to_vec());
        let two = Settings { sink, sink_ca: Some("ca.pem".into()), ..Settings::default() }
            .options()
            .unwrap();
        assert_eq!(two.sinks.len(), 2);
        let usual = Settings::default().options().unwrap();
        assert_eq!(usual.log_limits.history_ms, 90 * DAY_MS);
        let all = Settings { history_days: Some(0), ..Settings::default() }.options().unwrap();
        assert_eq!(all.log_limits.history_ms, 0);
        let nothing = Settings {
            data_dir: Some("\r".into()),
            join: Some(vec![String::new()]),
            join_token: Some(String::new()),
            views: Some(" ".into()),
            ..Settings::default()
        };
        assert_eq!(nothing.options().unwrap(), usual);
        assert_eq!(file("\u{feff}data-dir: /srv/cvlan\r\n").unwrap().data_dir, yaml_dir());
    }

    #[test]
    fn the_default_backup_directory_yields_to_every_source() {
        let environment =
            Settings { backup_dir_default: Some("/default".into()), ..Settings::default() };
        for (yaml, expected) in [("", "/default"), ("backup-dir: /share", "/share")] {
            let options = environment.clone().or(file(yaml).unwrap()).options().unwrap();
            assert_eq!(options.backup.unwrap().dir, Path::new(expected));
        }
    }

    #[test]
    fn a_template_may_quote_a_number() {
        assert_eq!(file("history-days: \"30\"").unwrap().history_days, Some(30));
    }

    fn yaml_dir() -> Option<PathBuf> {
        Some("/srv/cvlan".into())
    }

    #[test]
    fn windows_line_endings_do_not_change_the_directory() {
        let dir = |given: &str| {
            Settings { data_dir: Some(given.into()), ..Settings::default() }.options()
        };
        for given in ["/srv/cvlan", "/srv/cvlan\r", "/srv/cvlan\r\n"] {
            assert_eq!(dir(given).unwrap().data_dir, PathBuf::from("/srv/cvlan"), "{given:?}");
        }
        let every: [fn(PathBuf) -> Settings; 8] = [
            |path| Settings { data_dir: Some(path), ..Settings::default() },
            |path| Settings { tls_cert: Some(path), ..Settings::default() },
            |path| Settings { tls_key: Some(path), ..Settings::default() },
            |path| Settings { backup_dir: Some(path), ..Settings::default() },
            |path| Settings { history_export: Some(path), ..Settings::default() },
            |path| Settings { sink_ca: Some(path), ..Settings::default() },
            |path| Settings { sink_cert: Some(path), ..Settings::default() },
            |path| Settings { sink_key: Some(path), ..Settings::default() },
        ];
        for with in every {
            let refused = with("/srv\r/cvlan".into()).options().unwrap_err().to_string();
            assert!(refused.contains("control character"), "{refused}");
            for wrapped in ["\"/srv/cvlan\"", "'/srv/cvlan'", "/srv/cvlan "] {
                let refused = with(wrapped.into()).options().unwrap_err().to_string();
                assert!(refused.contains("quotation mark"), "{refused}");
            }
        }
        for left in ["~/cvlan", "$HOME/cvlan", "%h/cvlan"] {
            let refused = dir(left).unwrap_err().to_string();
            assert!(refused.starts_with(&format!("--data-dir {left:?}: the path ")), "{refused}");
        }
        // An existing directory keeps its name.
        let there = tempfile::tempdir().unwrap();
        let odd = |name: &str| {
            let path = there.path().join(name);
            std::fs::create_dir(&path).unwrap();
            (Settings { data_dir: Some(path.clone()), ..Settings::default() }.options(), path)
        };
        let (blank, path) = odd("cvlan ");
        assert_eq!(blank.unwrap().data_dir, path);
        assert!(odd("cvlan\r").0.unwrap_err().to_string().contains("control character"));
        assert_eq!(odd("~").0.unwrap().data_dir, there.path().join("~"));
        assert_eq!(trimmed::<SocketAddr>("127.0.0.1:1\r").unwrap().port(), 1);
    }

    #[test]
    fn directory_and_file_paths_are_not_interchangeable() {
        let there = tempfile::NamedTempFile::new().unwrap();
        let file = Some(there.path().to_owned());
        let refused = Settings { data_dir: file, ..Settings::default() }.options().unwrap_err();
        assert!(
            refused.to_string().contains("is a file, but a directory is required"),
            "{refused}"
        );
        let dir = there.path().parent().map(Path::to_owned);
        let refused = Settings { sink_ca: dir, ..Settings::default() }.options().unwrap_err();
        assert!(
            refused.to_string().contains("is a directory, but a file is required"),
            "{refused}"
        );
    }

    #[test]
    fn a_list_has_one_value_or_many() {
        for (yaml, wanted) in [
            ("[https://a:1, https://b:1]", &["https://a:1", "https://b:1"][..]),
            ("\n- https://a:1\n- https://b:1", &["https://a:1", "https://b:1"]),
            ("https://a:1, https://b:1", &["https://a:1", "https://b:1"]),
            ("https://a:1", &["https://a:1"]),
            ("HTTPS://A.example:1/", &["https://a.example:1"]),
            ("", &[]),
        ] {
            let options = file(&format!("advertise-api: {yaml}\n")).unwrap().options().unwrap();
            assert_eq!(options.advertise_api, wanted, "{yaml}");
        }
        let sinks = file("sink: file:/a,b file:/c").unwrap().options().unwrap().sinks;
        assert_eq!(sinks.len(), 2);
        let refused = file("join: {a: b}").unwrap_err().to_string();
        assert!(refused.contains("a list of strings"), "{refused}");
    }

    #[test]
    fn invalid_settings_are_reported_on_one_line() {
        let sinks = |sinks: [&str; 2]| {
            Settings { sink: Some(sinks.map(str::to_owned).to_vec()), ..Settings::default() }
                .options()
                .err()
        };
        let url = |u: &str| {
            Settings { advertise_node: Some(vec![u.into()]), ..Settings::default() }.options().err()
        };
        let step_ca = |url: &str, root: Option<&str>| {
            Settings {
                step_ca: Some(url.to_owned()),
                step_ca_root: root.map(str::to_owned),
                ..Settings::default()
            }
            .options()
            .err()
        };
        let acme = |domain: Option<&str>, directory: Option<&str>, contact: Option<&str>| {
            Settings {
                acme_domain: Some(vec![domain.unwrap_or("vpn.example").to_owned()]),
                acme_directory: directory.map(str::to_owned),
                acme_contact: contact.map(str::to_owned),
                ..Settings::default()
            }
            .options()
            .err()
        };
        for (error, what) in [
            (file("join-token: s3cret\ndata_dir: x").err(), "data_dir"),
            (file("backup-every: 24h").err(), "a whole number"),
            (file("listen: nowhere").err(), "cvlan.yaml"),
            (file("- a").err(), "cvlan.yaml"),
            (Settings::read_file("/none/such".as_ref()).err(), "/none/such"),
            (url("http://a:1"), "https://HOST:PORT"),
            (url("https://"), "https://HOST:PORT"),
            (url("https://a/b"), "https://HOST:PORT"),
            (
                Settings {
                    trusted_proxies: Some(vec!["10.0.0.0/33".into()]),
                    ..Settings::default()
                }
                .options()
                .err(),
                "--trusted-proxies \"10.0.0.0/33\"",
            ),
            (
                Settings { location: Some("New York".into()), ..Settings::default() }
                    .options()
                    .err(),
                "--location \"New York\"",
            ),
            (sinks(["file:/a", "nonsense"]), "syslog+tls://HOST:PORT"),
            (
                sinks(["file:/a", "https://u:p@x.example/in"]),
                "--sink https://x.example/in requires --sink-ca",
            ),
            (sinks(["file:/a", "syslog+tls://x.example:6514"]), "requires --sink-ca"),
            (
                sinks(["file:/a", "file:/a?keep=2"]),
                "--sink file:/a and --sink file:/a?keep=2 have the same destination",
            ),
            (
                sinks(["http://a:p@x.example/in", "http://a:p@x.example:80/in"]),
                "http://x.example/in have the same destination",
            ),
            (
                Settings { tls_cert: Some("page.pem".into()), ..Settings::default() }
                    .options()
                    .err(),
                "--tls-cert and --tls-key must be set together",
            ),
            (step_ca("https://ca.example", None), "--step-ca requires --step-ca-root"),
            (
                step_ca("ca.example", Some(&"0".repeat(64))),
                "is not a valid URL of the form https://HOST:PORT",
            ),
            (step_ca("https://ca.example", Some("0123")), "expected the 64 hex digits"),
            (acme(None, None, None), "--acme-domain requires --acme-directory"),
            (
                Settings { acme_contact: Some("a@b".into()), ..Settings::default() }
                    .options()
                    .err(),
                "--acme-contact requires --acme-domain",
            ),
            (acme(Some("10.0.0.1"), Some("https://ca/"), None), "expected a DNS name"),
            (acme(Some("*.vpn.example"), Some("https://ca/"), None), "expected a DNS name"),
            (acme(Some("https://vpn.example"), Some("https://ca/"), None), "expected a DNS name"),
            (acme(None, Some("http://ca/"), None), "starting with https://"),
            (acme(None, Some("https://ca/"), Some("me")), "expected a single e-mail address"),
            (
                Settings {
                    acme_domain: Some(vec!["vpn.example".into()]),
                    acme_directory: Some("https://ca/".into()),
                    tls_cert: Some("page.pem".into()),
                    ..Settings::default()
                }
                .options()
                .err(),
                "use only one of them",
            ),
            (
                Settings { sink_key: Some("cvlan.key".into()), ..Settings::default() }
                    .options()
                    .err(),
                "--sink-cert and --sink-key must be set together",
            ),
            (
                Settings { views: Some("mysql://a:s3cret@b/c".into()), ..Settings::default() }
                    .options()
                    .err(),
                "--views",
            ),
            (
                Settings { advertise_cluster: Some("0.0.0.0:8445".into()), ..Settings::default() }
                    .options()
                    .err(),
                "--advertise-cluster",
            ),
        ] {
            let text = error.map(|e| e.to_string()).unwrap_or_default();
            assert!(
                text.contains(what) && !text.contains('\n') && !text.contains("s3cret"),
                "{what}: {text}"
            );
            assert!(!text.contains("play-level"), "{text}");
        }
    }
}
