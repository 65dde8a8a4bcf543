//! Human-readable sentences for events: "node web-1 joined office as 10.0.0.2".
//!
//! Events refer to resources by id. [`render`] leaves the names of those resources empty, and [`Names`] fills them in.
//! The actor is not part of the sentence, so that clients can show it in a column of its own.

mod access;
mod change;
mod cluster;
mod command;
mod dns;
#[cfg(test)]
mod ephemeral_tests;
mod names;
mod network;
mod parts;
mod policy;
mod rollout;
#[cfg(test)]
mod tests;
mod webhook;

pub use command::describe_command;
pub use names::{Names, name_in, name_of};

use cvlan_proto::v1::{Actor, Event, Sentence, SentencePart, event::Body, policy_event};
use parts::{Rendered, named, sentence, short_id};
use policy::EarlierRules;

/// The sentence for an event, without the names that the event itself lacks.
pub fn render(event: &Event) -> Sentence {
    render_with(event, &EarlierRules::new())
}

fn render_with(event: &Event, rules: &EarlierRules) -> Sentence {
    let (tone, parts) = event
        .body
        .as_ref()
        .and_then(|body| render_body(body, rules))
        .unwrap_or_else(|| sentence!(Change, "an event of a newer version"));
    let actor = Some(render_actor(event.actor.as_ref()));
    Sentence { tone: tone.code().to_owned(), parts, actor, tenant: String::new() }
}

/// The sentence as plain text.
pub fn plain_text(sentence: &Sentence) -> String {
    sentence.parts.iter().map(|part| part.text.as_str()).collect()
}

/// The matches are exhaustive, so a new kind of event does not compile without a sentence.
fn render_body(body: &Body, rules: &EarlierRules) -> Option<Rendered> {
    Some(match body {
        Body::System(e) => cluster::system(e.kind.as_ref()?),
        Body::Member(e) => cluster::member(e.kind.as_ref()?),
        Body::Vrouter(e) => cluster::vrouter(e.kind.as_ref()?),
        Body::Relay(e) => cluster::relay(e.kind.as_ref()?),
        Body::Tenant(e) => access::tenant(e.kind.as_ref()?),
        Body::User(e) => access::user(e.kind.as_ref()?),
        Body::Provider(e) => access::provider(e.kind.as_ref()?),
        Body::Totp(e) => access::totp(e.kind.as_ref()?),
        Body::ApiKey(e) => access::api_key(e.kind.as_ref()?),
        Body::Token(e) => access::token(e.kind.as_ref()?),
        Body::Group(e) => access::group(e.kind.as_ref()?),
        Body::Policy(e) => {
            let policy_event::Kind::Changed(changed) = e.kind.as_ref()?;
            policy::policy(changed, rules)
        }
        Body::Cvlan(e) => network::cvlan(e.kind.as_ref()?),
        Body::Node(e) => network::node(e.kind.as_ref()?),
        Body::Presence(e) => network::presence(e.kind.as_ref()?),
        Body::Gateway(e) => network::gateway(e.kind.as_ref()?),
        Body::Route(e) => network::route(e.kind.as_ref()?),
        Body::Site(e) => network::site(e.kind.as_ref()?),
        Body::Name(e) => dns::name(e.kind.as_ref()?),
        Body::Change(e) => change::change(e.kind.as_ref()?),
        Body::Rollout(e) => rollout::rollout(e.kind.as_ref()?),
        Body::Webhook(e) => webhook::webhook(e.kind.as_ref()?),
    })
}

/// `ada`, `API key ci`, `node web-1` or `system`.
pub fn render_actor(actor: Option<&Actor>) -> SentencePart {
    let Some(Actor { kind, id, name }) = actor.filter(|it| !matches!(&*it.kind, "" | "system"))
    else {
        return named("system", "", "system");
    };
    let name = if name.is_empty() { short_id(id) } else { name };
    let text = match kind.as_str() {
        "user" => name.to_owned(),
        "api_key" => format!("API key {name}"),
        kind => format!("{kind} {name}"),
    };
    named(kind, id, &text)
}
