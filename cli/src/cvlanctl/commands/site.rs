//! `cvlanctl site …`: manages site-to-site IPsec tunnels.

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::target::{DeleteArgs, Target, find, find_for_delete, find_only};
use crate::commands::consequences::Consequences;
use crate::commands::cvlan;
use crate::complete::cvlans;
use crate::failure::Failure;
use crate::file::io;
use crate::output::print::{
    Column, Format, Names, Noun, document, lines, print_message, text, time,
};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_core::Rejection;
use cvlan_core::site::secret_check;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The controller's placeholder for the pre-shared key.
const SECRET: &str = "SECRET";

/// Site subcommands.
#[derive(Subcommand)]
#[command(after_help = "\
The office in Berlin has the network 10.77.0.0/24 behind a router at 203.0.113.9. All machines in \
CVLAN office reach that network through the CVLAN's gateway, whose vrouter runs with VPP:
  cvlanctl site add berlin --cvlan office --remote 203.0.113.9 \\
    --network 10.77.0.0/24 > cvlan.conf
The file configures strongSwan on the router: install it as /etc/swanctl/conf.d/cvlan.conf, then \
run `swanctl --load-all`. Other routers need the same settings, which `cvlanctl site get berlin` \
shows.")]
pub enum Verb {
    /// Connect a remote network through an IPsec tunnel; prints the configuration for its router
    Add(Add),
    /// List the sites of a tenant, and whether they are connected
    List,
    /// Show all fields of one site
    Get(Target),
    /// Print the configuration for a site's router again
    Config {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        secret: SecretFile,
    },
    /// Delete a site and close its tunnel
    Delete(DeleteArgs),
}

/// `cvlanctl site add`
#[derive(Args)]
pub struct Add {
    /// Name of the new site, unique in the tenant: a-z, 0-9 and -
    name: String,
    /// The CVLAN to connect it to; optional if there is only one
    #[arg(long, value_name = "CVLAN", add = cvlans())]
    cvlan: Option<String>,
    /// Public IPv4 address of the site's router
    #[arg(long, value_name = "ADDRESS")]
    remote: String,
    /// The site's network, one IPv4 prefix: 10.77.0.0/24
    // The controller explains why it rejects several.
    #[arg(long, value_name = "PREFIX", required = true)]
    network: Vec<String>,
    #[command(flatten)]
    secret: SecretFile,
}

/// The source of the pre-shared key.
#[derive(Args)]
pub struct SecretFile {
    /// File with the pre-shared key; if omitted, `add` generates one
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

/// Table layout of sites.
pub const NOUN: Noun = Noun {
    name: "site",
    path: "sites",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "network", wide: false, value: |i, _| text(i, "network") },
        Column { name: "remote", wide: false, value: |i, _| text(i, "remote") },
        Column { name: "state", wide: false, value: |i, _| text(i, "state") },
        Column { name: "since", wide: false, value: |i, _| time(i, "changedAt") },
        Column { name: "gateway", wide: true, value: |i, _| text(i, "gateway") },
        Column { name: "gateway-network", wide: true, value: |i, _| text(i, "gatewayNetwork") },
        Column { name: "identity", wide: true, value: |i, _| text(i, "identity") },
        Column { name: "gateway-identity", wide: true, value: |i, _| text(i, "gatewayIdentity") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
    ],
};

/// Reads the secret verbatim from a file, except for trailing newlines.
fn read_secret(path: &Path) -> Result<String, Failure> {
    let bytes = std::fs::read(path).map_err(io(path))?;
    let secret = cvlan_link::text::decode(&bytes);
    let secret = secret.trim_end_matches(['\r', '\n']);
    let to_failure = |rejection: Rejection| {
        Failure::new(rejection.code, format!("{}: {}", path.display(), rejection.detail))
    };
    secret_check(secret).map_err(to_failure)?;
    Ok(secret.to_owned())
}

/// Generates 32 random bytes, hex-encoded so that no program interprets them differently.
fn generate_secret() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|e| {
        Failure::new("random", format!("cannot get random bytes from the system: {e}"))
    })?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Returns the router's strongSwan configuration with the secret filled in.
fn settings(site: &Value, secret: &str) -> String {
    let settings =
        text(site, if site.get("swanctlConf").is_some() { "swanctlConf" } else { "strongswan" });
    settings.trim_end().replace(&format!("\"{SECRET}\""), &format!("\"{secret}\""))
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate the column selection before making any change.
        NOUN.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        let tenant_path = client.tenant_path(global).await?;
        match self {
            Self::Add(add) => add.run(client, global, &tenant_path).await,
            Self::List => {
                let items = client.list(&format!("{tenant_path}/sites"), LIST_MAX).await?;
                NOUN.list(global, items, &none)
            }
            Self::Get(Target { target }) => NOUN.print_details(
                global,
                &find(&mut client, &NOUN, &tenant_path, &target).await?,
                &none,
            ),
            Self::Config { target, secret } => {
                let site = find(&mut client, &NOUN, &tenant_path, &target.target).await?;
                let secret = secret.secret_file.as_deref().map(read_secret).transpose()?;
                if secret.is_none() {
                    print_message(&format!(
                        "replace {SECRET} with the pre-shared key, or pass --secret-file"
                    ));
                }
                lines([settings(&site, secret.as_deref().unwrap_or(SECRET))])
            }
            Self::Delete(DeleteArgs { target, yes }) => {
                let site = find_for_delete(&mut client, &NOUN, &tenant_path, &target, yes).await?;
                let name = NOUN.name_of(&site);
                let dependents = format!("with the route to {}", text(&site, "network"));
                let gateway =
                    format!("{tenant_path}/cvlans/{}/gateway", segment(&text(&site, "cvlanId"))?);
                Consequences::warn_of_offline_vpps(&mut client, &gateway).await;
                confirm(&format!("delete site {name}, {dependents}"), yes)?;
                client
                    .delete(&format!("{tenant_path}/sites/{}", segment(&text(&site, "id"))?))
                    .await?;
                print_message(&format!(
                    "deleted site {name}, {dependents}; you can remove the tunnel from its router"
                ));
                Ok(())
            }
        }
    }
}

impl Add {
    async fn run(
        self,
        mut client: Client,
        global: &Global,
        tenant_path: &str,
    ) -> Result<(), Failure> {
        let cvlan = match self.cvlan {
            Some(cvlan) => cvlan,
            None => {
                let only =
                    find_only(&mut client, &cvlan::NOUN, tenant_path, "--cvlan CVLAN").await?;
                cvlan::NOUN.name_of(&only)
            }
        };
        let secret = match &self.secret.secret_file {
            Some(path) => read_secret(path)?,
            None if global.output == Format::Name => {
                return Err(Failure::usage("-o name does not print the new secret")
                    .hint("also pass --secret-file FILE"));
            }
            None => generate_secret()?,
        };
        let body = json!({
            "name": self.name,
            "cvlan": cvlan,
            "remote": self.remote,
            "network": self.network.join(","),
            "secret": secret,
        });
        let mut site = client.post(&format!("{tenant_path}/sites"), Some(body)).await?;
        match global.output {
            Format::Name => lines([text(&site, "name")]),
            Format::Json | Format::Yaml => {
                if let Value::Object(fields) = &mut site {
                    fields.insert("secret".to_owned(), secret.into());
                }
                document(global.output, &site)
            }
            Format::Table | Format::Wide => {
                lines([settings(&site, &secret)])?;
                print_message(&format!(
                    "\nSave this in /etc/swanctl/conf.d on the router of {}, then run `swanctl \
                     --load-all`.\nThe secret is shown only once.",
                    self.name
                ));
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_file_is_read_verbatim_or_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read_secret = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            read_secret(file.path())
        };
        assert_eq!(read_secret("blue<Sky>'s-2026\r\n").unwrap(), "blue<Sky>'s-2026");
        let secret_failure = read_secret("blue Sky of Berlin 2026\n").unwrap_err();
        assert!(
            secret_failure.detail.contains("character 5 of the secret is a space"),
            "{secret_failure}"
        );
        assert!(!secret_failure.detail.contains("Sky"), "{secret_failure}");
    }

    #[test]
    fn only_the_secret_placeholder_is_replaced() {
        let site = json!({"strongswan": "# SECRET\n  secret = \"SECRET\"\n"});
        assert_eq!(settings(&site, "s3cret"), "# SECRET\n  secret = \"s3cret\"");
        let (one, other) = (generate_secret().unwrap(), generate_secret().unwrap());
        assert!(one != other && secret_check(&one).is_ok(), "{one}");
    }
}
