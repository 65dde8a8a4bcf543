//! Fixtures for identity providers and logins.

use crate::Command;
use crate::id::{ProviderId, TenantId};
use crate::provider::provisioning::{Action, Provision, UserEdit};
use crate::provider::{ProviderChange, ProviderCommand, VerifiedLogin};
use crate::testing::World;
use crate::testing::{tenant, user};
use crate::user::UserCommand;
use cvlan_proto::v1::{self, Sealed};
use serde_json::{Value, json};
use uuid::Uuid;

pub fn provider(n: u128) -> ProviderId {
    ProviderId(Uuid::from_u128(0x9000 + n))
}

pub fn change(tenant: TenantId, n: u128, body: Value) -> Box<ProviderChange> {
    let mut request: v1::ProviderRequest = serde_json::from_value(body).unwrap();
    let seal = |text: String| Sealed { ciphertext: text.into_bytes(), ..Sealed::default() };
    let client_secret = request.client_secret.take().map(seal);
    Box::new(ProviderChange { tenant, id: provider(n), request, client_secret })
}

/// Creates provider `pN`. `settings` overrides a valid request.
pub fn create_in(tenant: TenantId, n: u128, settings: Value) -> Command {
    let mut body = json!({
        "name": format!("p{n}"), "issuer": "https://id.example.com/realms/acme",
        "clientId": "cvlan", "clientSecret": "s", "webUrl": "https://vpn.example.com/",
    });
    body.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    Command::Provider(ProviderCommand::Create(change(tenant, n, body)))
}

pub fn edit(body: Value) -> Command {
    Command::Provider(ProviderCommand::Update(change(tenant(1), 1, body)))
}

/// A login at provider `n`. A new user's id depends only on the provider and the subject.
pub fn login(n: u128, subject: &str, name: &str, groups: Option<&[&str]>) -> Command {
    let new_id = user(100 + n * 10_000 + subject.bytes().map(u128::from).sum::<u128>());
    let groups = groups.map(|groups| groups.iter().map(|it| (*it).to_owned()).collect());
    let (subject, name) = (subject.to_owned(), name.to_owned());
    let login =
        VerifiedLogin { provider: provider(n), subject, name, groups, is_email_unverified: false };
    Command::User(UserCommand::Login { new_id, login })
}

/// The directory of provider 1 sets a user's external name.
pub fn rename(w: &World, name: &str, external_name: &str) -> Command {
    let id = w.state.user_find(tenant(1), name).unwrap().id;
    let edit = UserEdit { external_name: Some(external_name.to_owned()), ..UserEdit::default() };
    let action = Action::UpdateUser(id, edit);
    let provision = Provision { tenant: tenant(1), provider: provider(1), action };
    Command::User(UserCommand::Provision(provision.into()))
}
