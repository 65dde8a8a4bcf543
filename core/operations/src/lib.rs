//! The operations of the admin API, in one file for each area. Each is a type whose fields are the placeholders of its path.
//!
//! The controller binds a handler to each type, and `cvlanctl` calls them. The router, the metrics, the access tests, the OpenAPI
//! document and the web UI's client are derived from [`AREAS`].

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod declaration;
pub mod query;
mod route;
pub mod success;

pub use route::*;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The start of every path.
pub const BASE: &str = "/api/v1";

macro_rules! areas {
    ($($area:ident),+) => {
        $(mod $area;)+

        /// Every area, in the order of the API reference.
        pub static AREAS: &[Area] = &[$($area::AREA),+];
    };
}

areas!(
    auth,
    account,
    network,
    nodes,
    dns,
    policy,
    flows,
    changes,
    users,
    webhooks,
    global_users,
    cluster,
    log
);
pub use {
    account::*, auth::*, changes::*, cluster::*, dns::*, flows::*, log::*, network::*, nodes::*,
    policy::*, users::*, webhooks::*,
};

/// Every route.
pub fn routes() -> impl Iterator<Item = &'static Route> + Clone {
    AREAS.iter().flat_map(|area| area.routes).copied()
}

/// A request without its query and its body.
pub trait Operation {
    /// `()` if it has no body.
    type Request: Serialize + DeserializeOwned + Default + Send + Sync;
    /// `()` if it has no message.
    type Response: Serialize + DeserializeOwned + Default + Send;
    const ROUTE: &'static Route;

    /// The values of the placeholders, in the order of the path.
    fn values(&self) -> Vec<Option<&str>>;

    /// The path below [`BASE`]. `encode` escapes a value. Without a tenant, it is the path of the global twin.
    fn path<E>(&self, encode: impl Fn(&str) -> Result<String, E>) -> Result<String, E> {
        let mut values = self.values().into_iter();
        let mut path = String::new();
        for segment in Self::ROUTE.path.split('/').skip(1) {
            match segment.starts_with('{').then(|| values.next().flatten()) {
                None => path.extend(["/", segment]),
                Some(Some(value)) => path.extend(["/", &encode(value)?]),
                Some(None) => path.clear(),
            }
        }
        Ok(path)
    }
}

/// An operation as the controller reads it from a path.
pub trait Routed: Operation + Send + Sync + 'static {
    /// `value` looks a placeholder up.
    fn of_path(value: impl Fn(&str) -> Option<String>) -> Self;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_without_a_tenant_has_the_path_of_its_twin() {
        let encode = |value: &str| Ok::<_, ()>(value.to_uppercase());
        let paths = [Some("acme"), None].map(|t| UserLink { t, user: "ann" }.path(encode).unwrap());
        assert_eq!(paths, ["/tenants/ACME/users/ANN/link", "/users/ANN/link"]);
        assert_eq!(ClusterGet.path(encode).unwrap(), "/cluster");
    }
}
