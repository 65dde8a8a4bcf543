//! The syntax of the table, and the names that its entries use.

pub(crate) use crate::Access::*;
pub(crate) use crate::PermissionScope::*;
pub(crate) use crate::{
    Access, Area, BodyLimit, LoginPage, Operation, Replay, Route, Routed, RunsOn, query,
};
pub(crate) use cvlan_core::auth::access::Permission::*;

/// Declares an area and its operations:
///
/// ```text
/// /// Summary.
/// Name { placeholder, … }: METHOD(timeline) "path" access, Request => SUCCESS Response [field: value, …];
/// ```
/// A message is `()` if there is none. The brackets are optional, and override the defaults of [`Route`]. An operation
/// that has a global twin declares `t: Option`.
macro_rules! operations {
    ($area:literal $(
        #[doc = $summary:literal]
        $name:ident $({ $($param:ident $(: $option:ident)?),+ })?: $method:ident $(($timeline:ident))? $path:literal
        $access:expr, $request:tt => $success:ident $response:tt $([$($field:ident: $value:expr),+])?;
    )+) => {
        pub(crate) const AREA: Area = Area { name: $area, routes: &[$(<$name as Operation>::ROUTE),+] };

        $(operation_type! {
            #[doc = $summary]
            $name { $($($param $(: $option)?),+)? }

            type Request = message!($request);
            type Response = message!($response);
            const ROUTE: &'static Route = &{
                let mut route = Route::new(&http::Method::$method, $path, $access);
                route.name = stringify!($name);
                route.operation = route.name;
                route.summary = $summary.trim_ascii();
                $(route.timeline = Some($crate::Timeline::$timeline);)?
                route.request = message!(@name $request);
                route.success = $crate::success::$success;
                route.response = message!(@name $response);
                route.replay = if route.response.is_empty() { Replay::NoContent } else { Replay::Resource };
                // The table may override it.
                route.accepts_rollback_timer = matches!(route.access, Access::Requires(_, Tenant));
                $($(route.$field = $value;)+)?
                route.accepts_rollback_timer &= !route.event.is_empty();
                route
            };
        })+
    };
}

macro_rules! message {
    (()) => {
        ()
    };
    ($name:ident) => {
        cvlan_proto::v1::$name
    };
    (@name ()) => {
        ""
    };
    (@name $name:ident) => {
        stringify!($name)
    };
}

/// A client's placeholders may be any text, and the controller's are `String`.
macro_rules! operation_type {
    ($(#[$doc:meta])* $name:ident {} $($item:item)+) => {
        $(#[$doc])*
        pub struct $name;

        impl Operation for $name {
            $($item)+

            fn values(&self) -> Vec<Option<&str>> {
                Vec::new()
            }
        }

        impl Routed for $name {
            fn of_path(_: impl Fn(&str) -> Option<String>) -> Self {
                Self
            }
        }
    };
    ($(#[$doc:meta])* $name:ident { $($param:ident $(: $option:ident)?),+ } $($item:item)+) => {
        $(#[$doc])*
        pub struct $name<S = String> {
            $(pub $param: placeholder!(@type S $($option)?)),+
        }

        impl<S: AsRef<str>> Operation for $name<S> {
            $($item)+

            fn values(&self) -> Vec<Option<&str>> {
                vec![$(placeholder!(@value self.$param, $($option)?)),+]
            }
        }

        impl Routed for $name {
            fn of_path(value: impl Fn(&str) -> Option<String>) -> Self {
                Self { $($param: placeholder!(@read value(stringify!($param)), $($option)?)),+ }
            }
        }
    };
}

macro_rules! placeholder {
    (@type $text:ident) => { $text };
    (@type $text:ident Option) => { Option<$text> };
    (@value $field:expr,) => { Some($field.as_ref()) };
    (@value $field:expr, Option) => { $field.as_ref().map(AsRef::as_ref) };
    (@read $value:expr,) => { $value.unwrap_or_default() };
    (@read $value:expr, Option) => { $value };
}

/// Declares an area of routes that do for the cluster what another does for a tenant: `Name = Operation [field: value, …];`.
macro_rules! twins {
    ($area:literal $(#[doc = $summary:literal] $name:ident = $twin:ident $([$($field:ident: $value:expr),+])?;)+) => {
        pub(crate) const AREA: Area = Area {
            name: $area,
            routes: &[$(&const {
                Route {
                    name: stringify!($name),
                    summary: $summary.trim_ascii(),
                    $($($field: $value,)+)?
                    ..<$crate::$twin as Operation>::ROUTE.global_twin()
                }
            }),+],
        };
    };
}

pub(crate) use {message, operation_type, operations, placeholder, twins};
