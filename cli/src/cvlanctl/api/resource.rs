//! The types of resource that commands refer to by name, and the steps that their commands share.

use crate::Global;
use crate::api::client::{Client, LIST_MAX};
use crate::api::parsed::{Page, Parsed, parse};
use crate::api::path::path_of;
use crate::api::target::{Candidate, DeleteArgs, Kind, Target};
use crate::failure::Failure;
use crate::output::noun::Noun;
use crate::output::print::{is_interactive, print_message};
use crate::output::prompt::confirm;
use cvlan_operations::{Operation as _, Routed};
use serde::de::DeserializeOwned;

/// A tenant's slug or id; `None` for the resources of the cluster, and for global ones.
pub trait Owner<'a>: Into<Option<&'a str>> + Copy {}

impl<'a, T: Into<Option<&'a str>> + Copy> Owner<'a> for T {}

type Found<R> = Result<Parsed<R>, Failure>;

/// A message that has a list and a GET. [`resource!`] implements it.
pub trait Resource: DeserializeOwned + 'static {
    type List: Routed<Response: Page<Item = Self>>;
    type Get: Routed<Response = Self>;
    /// The command: node, api-key.
    const NAME: &'static str;
    const NOUN: &'static Noun<Self>;

    const KIND: Kind = Kind {
        name: Self::NAME,
        plural: Self::NOUN.plural,
        list_path: |t| path_of(&operation::<Self::List>(t, "")),
        item_path: |t, id| path_of(&operation::<Self::Get>(t, id)),
        candidate: |json, wanted| {
            let item: Self = parse(json)?;
            let name = Self::NOUN.name_of(&item);
            Ok(Candidate {
                id: item.id(),
                is_exact: name == wanted || item.has_address(wanted),
                name,
            })
        },
    };

    fn id(&self) -> String;

    /// Returns true if `wanted` is an address that identifies this resource.
    fn has_address(&self, _wanted: &str) -> bool {
        false
    }

    /// Accepts a unique prefix.
    async fn find(client: &mut Client, t: impl Owner<'_>, wanted: &str) -> Found<Self> {
        Parsed::new(Self::KIND.resolve(client, t.into(), wanted, true).await?)
    }

    /// Needs the full name, for commands that make changes without confirmation.
    async fn find_exact(client: &mut Client, t: impl Owner<'_>, wanted: &str) -> Found<Self> {
        Parsed::new(Self::KIND.resolve(client, t.into(), wanted, false).await?)
    }

    /// Accepts a prefix only with interactive confirmation; otherwise a script that deletes web-1
    /// twice would delete web-10.
    async fn find_for_delete(
        client: &mut Client,
        t: impl Owner<'_>,
        args: &DeleteArgs,
    ) -> Found<Self> {
        let allow_prefix = !args.yes && is_interactive();
        Parsed::new(Self::KIND.resolve(client, t.into(), &args.target, allow_prefix).await?)
    }

    /// Returns the only resource of this type. `option` is the flag that selects one of several.
    async fn find_only(client: &mut Client, t: impl Owner<'_>, option: &str) -> Found<Self> {
        Parsed::new(Self::KIND.resolve_only(client, t.into(), option).await?)
    }

    async fn all(client: &mut Client, t: impl Owner<'_>) -> Result<Vec<Parsed<Self>>, Failure> {
        client.list(operation::<Self::List>(t.into(), ""), LIST_MAX).await
    }

    /// The command `list`, without a filter.
    async fn print_all(
        client: &mut Client,
        global: &Global,
        t: impl Owner<'_>,
    ) -> Result<(), Failure> {
        Self::NOUN.list(global, Self::all(client, t).await?)
    }

    /// The command `get`.
    async fn print_one(
        client: &mut Client,
        global: &Global,
        t: impl Owner<'_>,
        args: &Target,
    ) -> Result<(), Failure> {
        Self::NOUN.print_details(global, &Self::find(client, t, &args.target).await?)
    }

    /// Asks for confirmation, calls the operation `D`, and reports it. `subject` is `webhook chat`.
    async fn delete<D: Routed<Request = (), Response = ()>>(
        &self,
        client: &mut Client,
        t: impl Owner<'_>,
        subject: &str,
        yes: bool,
    ) -> Result<(), Failure> {
        const {
            let is_own = D::ROUTE.path.eq_ignore_ascii_case(Self::Get::ROUTE.path);
            assert!(is_own, "the operation deletes another kind of resource");
        }
        confirm(&format!("delete {subject}"), yes)?;
        client.fetch(operation::<D>(t.into(), &self.id())).await?;
        print_message(&format!("deleted {subject}"));
        Ok(())
    }
}

/// An operation on a collection, or on the item whose `id` ends the path.
pub fn operation<O: Routed>(t: Option<&str>, id: &str) -> O {
    O::of_path(|name| {
        let is_last = O::ROUTE.path.ends_with(&format!("{{{name}}}"));
        if is_last { Some(id) } else { t }.map(str::to_owned)
    })
}

/// Implements [`Resource`] with the `NOUN` in scope: the message, the command, the two operations,
/// and optionally the function for `has_address`.
macro_rules! resource {
    ($message:ty, $name:literal, $list:ident, $get:ident $(, $has_address:path)?) => {
        impl $crate::api::resource::Resource for $message {
            type List = cvlan_operations::$list;
            type Get = cvlan_operations::$get;
            const NAME: &'static str = $name;
            const NOUN: &'static $crate::output::noun::Noun<Self> = &NOUN;

            fn id(&self) -> String {
                self.id.to_string()
            }

            $(fn has_address(&self, wanted: &str) -> bool {
                $has_address(self, wanted)
            })?
        }
    };
}

pub(crate) use resource;
