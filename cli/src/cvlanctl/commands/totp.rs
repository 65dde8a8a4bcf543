//! `cvlanctl totp …`: the second factor of local users.

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::api::resource::Resource;
use crate::api::target::Target;
use crate::commands::role::Role;
use crate::commands::user::UserScope;
use crate::failure::Failure;
use crate::output::print::{Format, document, lines, print_details, print_message};
use crate::output::prompt;
use crate::output::qr::ConfigQrCode;
use clap::{Args, Subcommand};
use cvlan_operations::{
    AccountGet, AccountTotpDisable, AccountTotpEnable, AccountTotpGet, AccountTotpSecretCreate,
    AuthLogin, TotpRequirementGet, TotpRequirementSet, UserTotpReset,
};
use cvlan_proto::v1;

/// Maximum number of attempts to enrol one secret on a terminal.
const ENABLE_ATTEMPTS_MAX: usize = 3;

/// TOTP subcommands.
#[derive(Subcommand)]
pub enum Verb {
    /// Show whether you have a second factor, and how many recovery codes remain
    Status,
    /// Enrol an authenticator app; ends your other sessions
    #[command(after_help = "\
Examples:
  cvlanctl totp enable          shows a QR code, then asks for a code
  cvlanctl totp enable > recovery-codes.txt")]
    Enable {
        /// Read the password from the first line of stdin. The command then prints the TOTP secret, and reads the
        /// authenticator's code from the second line
        #[arg(long)]
        password_stdin: bool,
    },
    /// Remove your own second factor; needs your password and a code, and ends your other sessions
    Disable {
        /// Read the password from the first line of stdin
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        code: TotpCode,
    },
    /// Remove the second factor of a user who has lost it; ends that user's sessions
    Reset {
        #[command(flatten)]
        target: Target,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        whose: UserScope,
    },
    /// Show or set the roles whose local users must have a second factor
    #[command(after_help = "\
Examples:
  cvlanctl -t acme totp require                      shows the roles
  cvlanctl -t acme totp require tenantadmin member   replaces them
  cvlanctl totp require --global superadmin
  cvlanctl -t acme totp require --none

Users with these roles can do nothing else until they set up TOTP, with `cvlanctl totp enable` or in the web UI.")]
    Require {
        /// The complete list of roles
        #[arg(value_enum, value_delimiter = ',')]
        roles: Vec<Role>,
        /// Make the second factor optional for all roles
        #[arg(long, conflicts_with = "roles")]
        none: bool,
        #[command(flatten)]
        whose: UserScope,
    },
}

/// The source of a user's code.
#[derive(Args)]
pub struct TotpCode {
    /// The authenticator's code or a recovery code, if you have TOTP [default: prompt]
    #[arg(long, env = "CVLAN_TOTP_CODE", hide_env_values = true)]
    code: Option<String>,
}

impl TotpCode {
    async fn read(&self) -> Result<String, Failure> {
        if let Some(code) = self.code.clone().filter(|code| !code.is_empty()) {
            return Ok(code);
        }
        match prompt::password("TOTP code or recovery code").await {
            Err(failure) if failure.code == "usage" => {
                Err(Failure::new("totp_required", "this user has a second factor")
                    .hint("pass the authenticator's code with --code, or in CVLAN_TOTP_CODE"))
            }
            code => code,
        }
    }

    /// Logs in. The code is sent only on request, because older controllers reject the field.
    pub async fn login(
        &self,
        client: &mut Client,
        name: &str,
        password: &str,
        tenant: &str,
    ) -> Result<Parsed<v1::LoginResponse>, Failure> {
        let mut request = login_request(name, password, tenant);
        match client.start_session(AuthLogin, &request).await {
            Err(failure) if failure.code == "totp_required" => {}
            result => return result,
        }
        request.code = Some(self.read().await?);
        client.start_session(AuthLogin, &request).await
    }
}

fn login_request(name: &str, password: &str, tenant: &str) -> v1::LoginRequest {
    v1::LoginRequest {
        name: name.into(),
        password: password.into(),
        tenant: tenant.into(),
        code: None,
    }
}

async fn read_password(from_stdin: bool) -> Result<String, Failure> {
    match from_stdin {
        true => prompt::stdin_lines().map(|[password]| password),
        false => prompt::password("Your password").await,
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = &mut Client::open(global)?;
        let is_document = matches!(global.output, Format::Json | Format::Yaml);
        match self {
            Self::Status => {
                let status = client.fetch(AccountTotpGet).await?;
                if is_document {
                    return document(global.output, &status.json);
                }
                let yes_no = |flag: bool| if flag { "yes" } else { "no" }.to_owned();
                let left = status.enabled.then(|| status.recovery_codes_left.to_string());
                print_details(&[
                    ("enabled", yes_no(status.enabled)),
                    ("required", yes_no(status.required)),
                    ("recovery codes", left.unwrap_or_default()),
                ])
            }
            Self::Enable { password_stdin } => {
                let enabled = enable(client, password_stdin).await?;
                if enabled.shown_once {
                    let detail =
                        "TOTP is enabled, but the response with the recovery codes was lost";
                    return Err(Failure::new("secret_lost", detail).hint(
                        "for new codes, run `cvlanctl totp disable`, then `cvlanctl totp \
                            enable`",
                    ));
                }
                print_message(
                    "TOTP is enabled, and your other sessions have ended. If you lose the \
                     authenticator, each recovery code allows one login.\nStore them safely; they \
                     are shown only once.",
                );
                match is_document {
                    true => document(global.output, &enabled.json),
                    false => lines(enabled.message.recovery_codes),
                }
            }
            Self::Disable { password_stdin, code } => {
                let me = client.fetch(AccountGet).await?;
                let password = read_password(password_stdin).await?;
                let request = v1::TotpDisableRequest { password, code: code.read().await? };
                client.call(AccountTotpDisable, &request).await?;
                let request = login_request(&me.name, &request.password, &me.tenant_id);
                let login = client.start_session(AuthLogin, &request).await;
                login.map_err(|f| f.hint("TOTP is disabled; run `cvlanctl login`"))?;
                print_message("TOTP is disabled, and your other sessions have ended");
                Ok(())
            }
            Self::Reset { target, yes, whose } => {
                let t = whose.tenant(client, global).await?;
                let v1::User { id, name, .. } =
                    v1::User::find_exact(client, t.as_deref(), &target.target).await?.message;
                prompt::confirm(&format!("remove the second factor of {name}"), yes)?;
                client.fetch(UserTotpReset { t, user: id }).await?;
                print_message(&format!("removed the second factor of {name}"));
                Ok(())
            }
            Self::Require { roles, none, whose } => {
                let t = whose.tenant(client, global).await?;
                if none || !roles.is_empty() {
                    let roles = roles.into_iter().map(|role| role.name().to_owned()).collect();
                    let request = v1::TotpRequirement { roles };
                    client.call(TotpRequirementSet { t }, &request).await?;
                    // The caller may now have to enrol, and could not read the result.
                    print_message(&describe_requirement(&request));
                    return Ok(());
                }
                let response = client.fetch(TotpRequirementGet { t }).await?;
                match is_document {
                    true => document(global.output, &response.json),
                    false => lines([describe_requirement(&response)]),
                }
            }
        }
    }
}

fn describe_requirement(requirement: &v1::TotpRequirement) -> String {
    match requirement.roles.as_slice() {
        [] => "no role requires TOTP".to_owned(),
        roles => format!("TOTP is required for {}", roles.join(", ")),
    }
}

async fn enable(
    client: &mut Client,
    from_stdin: bool,
) -> Result<Parsed<v1::TotpEnableResponse>, Failure> {
    let v1::TotpSecret { secret, uri } = client.fetch(AccountTotpSecretCreate).await?.message;
    let password = read_password(from_stdin).await?;
    if let Some(qr) = ConfigQrCode::from_uri(&uri) {
        qr.show_for("your authenticator app", "type the secret");
    }
    print_message(&format!("Secret, for manual entry: {secret}"));
    let mut request = v1::TotpEnableRequest { password, secret, code: String::new() };
    // After a typing error the user keeps the secret that the app has scanned.
    let mut attempts_left = if from_stdin { 1 } else { ENABLE_ATTEMPTS_MAX };
    loop {
        request.code = match from_stdin {
            true => prompt::stdin_lines().map(|[code]| code)?,
            false => prompt::password("Code from the app").await?,
        };
        let failure = match client.call(AccountTotpEnable, &request).await {
            Err(failure) if matches!(&*failure.code, "password_wrong" | "totp_code_invalid") => {
                failure
            }
            result => return result,
        };
        attempts_left -= 1;
        if attempts_left == 0 {
            let hint = "TOTP is not enabled; delete the entry in the app, and start again";
            return Err(failure.hint(hint));
        }
        print_message(&failure.detail);
        if failure.code == "password_wrong" {
            request.password = read_password(from_stdin).await?;
        }
    }
}
