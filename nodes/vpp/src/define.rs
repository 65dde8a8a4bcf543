//! The macros that define messages. A message needs only an entry in [`api!`].

use crate::wire::{Layout, Malformed, Reader, Wire};

/// An API of VPP: the messages of its core or of one plugin.
#[derive(Clone, Copy, Debug)]
pub struct Api {
    /// The name of the VPP file that defines the messages, without its extension.
    pub name: &'static str,
    /// Each entry's messages: a request and its replies, or an event.
    pub entries: &'static [&'static [Definition]],
}

impl Api {
    /// All messages of the API.
    pub fn messages(&self) -> impl Iterator<Item = &'static Definition> {
        self.entries.iter().flat_map(|entry| entry.iter())
    }
}

/// This crate's definition of one message.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// Name and CRC, as in VPP's own table: `control_ping_51077d14`.
    pub key: &'static str,
    /// Whether it is a request, a reply or an event.
    pub kind: Kind,
    /// Lists the message's fields after its header.
    pub layout: fn(&str, &mut Layout),
    /// Decodes and re-encodes the message's fields, for round-trip tests.
    pub rewrite: fn(&[u8]) -> Result<Vec<u8>, Malformed>,
}

impl Definition {
    /// The name without the CRC.
    pub fn name(&self) -> &'static str {
        self.key.rsplit_once('_').map_or(self.key, |(name, _)| name)
    }
}

pub(crate) fn rewrite<M: Wire>(fields: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut reader = Reader::new(fields);
    let message = M::get(&mut reader)?;
    reader.end()?;
    let mut bytes = Vec::new();
    message.put(&mut bytes).map_err(|error| Malformed(error.to_string()))?;
    Ok(bytes)
}

/// A message's direction, which determines its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// From the client: message id, client index, context.
    Request,
    /// From VPP, with the request's context: message id, context.
    Reply,
    /// From VPP, unsolicited: message id, client index.
    Event,
}

/// A message of VPP's binary API.
pub trait Message: Wire {
    /// The message's name, CRC and layout.
    const DEFINITION: Definition;
}

/// A request with one reply.
pub trait Call: Message {
    /// The message that VPP replies with.
    type Reply: Reply;
    /// The reply's name, CRC and layout.
    const REPLY: Definition;
}

/// A reply, whose return value reports whether the request succeeded.
pub trait Reply: Wire {
    /// Returns zero or an error code; see [`Code`](crate::Code).
    fn retval(&self) -> i32;
}

/// A request with one reply message per object.
pub trait Dump: Message {
    /// The message for each object.
    type Details: Message;
    /// The message after the last object.
    const END: Definition;
    /// Continues from `cursor`. Only paginated requests have a cursor.
    fn resume(&mut self, _cursor: u32) {}
}

/// A notification that VPP sends once it has been enabled.
pub trait Event: Message {}

/// One field of a structure. After its type, `[64]` means a fixed-size string, `[..]` a
/// length-prefixed string, and `[n: u8]` a list prefixed by its length field `n`.
macro_rules! field {
    (put $value:expr, $name:expr, $to:ident) => {
        $crate::wire::Wire::put(&$value, $to)?
    };
    (put $value:expr, $name:expr, $to:ident, $room:literal) => {
        $crate::wire::put_text(&$value, $room, $name, $to)?
    };
    (put $value:expr, $name:expr, $to:ident, ..) => {
        $crate::wire::put_long_text(&$value, $name, $to)?
    };
    (put $value:expr, $name:expr, $to:ident, $count:ident: $width:ty) => {
        $crate::wire::put_list::<$width>(&$value, $name, $to)?
    };
    (get $from:ident) => {
        $crate::wire::Wire::get($from)?
    };
    (get $from:ident, $room:literal) => {
        $crate::wire::get_text($room, $from)?
    };
    (get $from:ident, ..) => {
        $crate::wire::get_long_text($from)?
    };
    (get $from:ident, $count:ident: $width:ty) => {
        $crate::wire::get_list::<$width, _>($from)?
    };
    (layout $path:expr, $type:ty, $to:ident) => {
        <$type as $crate::wire::Wire>::layout(&$path, $to)
    };
    (layout $path:expr, $type:ty, $to:ident, $room:literal) => {
        $to.push((format!("{}[{}]", $path, $room), "string".to_owned()))
    };
    (layout $path:expr, $type:ty, $to:ident, ..) => {
        $to.push((format!("{}[0]", $path), "string".to_owned()))
    };
    (layout $path:expr, $type:ty, $to:ident, $count:ident: $width:ty) => {{
        let path = $path;
        let (parent, _) = path.rsplit_once('.').unwrap_or_default();
        let count = $crate::wire::join(parent, stringify!($count));
        <$width as $crate::wire::Wire>::layout(&count, $to);
        let items = format!("{path}[{}]", stringify!($count));
        <<$type as $crate::wire::List>::Item as $crate::wire::Wire>::layout(&items, $to);
    }};
}

/// Defines structures whose fields are consecutive on the wire.
macro_rules! structure {
    ($($(#[$meta:meta])* $Type:ident {
        $($(#[$field_meta:meta])* $field:ident: $type:ty $([$($how:tt)*])?),* $(,)?
    })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq)]
        // Fields use VPP's own names, and are documented only if they need an explanation.
        #[allow(missing_docs)]
        pub struct $Type { $($(#[$field_meta])* pub $field: $type),* }

        impl $crate::wire::Wire for $Type {
            #[allow(unused_variables)]
            fn put(&self, to: &mut Vec<u8>) -> Result<(), $crate::wire::Invalid> {
                $($crate::define::field!(put self.$field, stringify!($field), to $(, $($how)*)?);)*
                Ok(())
            }
            #[allow(unused_variables)]
            fn get(from: &mut $crate::wire::Reader<'_>) -> Result<Self, $crate::wire::Malformed> {
                Ok(Self { $($field: $crate::define::field!(get from $(, $($how)*)?)),* })
            }
            #[allow(unused_variables)]
            fn layout(path: &str, to: &mut $crate::wire::Layout) {
                $($crate::define::field!(
                    layout $crate::wire::join(path, stringify!($field)), $type, to $(, $($how)*)?
                );)*
            }
        }
    )*};
}

/// Defines an enumeration with VPP's values. An unknown value is an error.
macro_rules! enumeration {
    ($($(#[$meta:meta])* $Type:ident: $width:ty {
        $($(#[$value_meta:meta])* $Value:ident = $number:literal),* $(,)?
    })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        #[allow(missing_docs)]
        pub enum $Type { $($(#[$value_meta])* $Value = $number),* }

        impl $crate::wire::Wire for $Type {
            fn put(&self, to: &mut Vec<u8>) -> Result<(), $crate::wire::Invalid> {
                (*self as $width).put(to)
            }
            fn get(from: &mut $crate::wire::Reader<'_>) -> Result<Self, $crate::wire::Malformed> {
                match <$width>::get(from)? {
                    $($number => Ok(Self::$Value),)*
                    other => Err($crate::wire::Malformed(format!(
                        "{other} is not a valid value of {}", stringify!($Type)
                    ))),
                }
            }
            fn layout(path: &str, to: &mut $crate::wire::Layout) {
                let values = [$($number.to_string()),*].join(",");
                to.push((path.to_owned(), format!("{} = {values}", stringify!($width))));
            }
        }
    )*};
}

/// Defines a set of flags with VPP's values.
macro_rules! flags {
    ($($(#[$meta:meta])* $Type:ident: $width:ty {
        $($(#[$value_meta:meta])* $VALUE:ident = $number:literal),* $(,)?
    })*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct $Type(pub $width);

        #[allow(missing_docs)]
        impl $Type {
            $($(#[$value_meta])* pub const $VALUE: Self = Self($number);)*

            /// Returns true if all of `other`'s flags are set.
            pub fn contains(self, other: Self) -> bool {
                self.0 & other.0 == other.0
            }
        }

        impl std::ops::BitOr for $Type {
            type Output = Self;
            fn bitor(self, other: Self) -> Self {
                Self(self.0 | other.0)
            }
        }

        impl $crate::wire::Wire for $Type {
            fn put(&self, to: &mut Vec<u8>) -> Result<(), $crate::wire::Invalid> {
                self.0.put(to)
            }
            fn get(from: &mut $crate::wire::Reader<'_>) -> Result<Self, $crate::wire::Malformed> {
                <$width>::get(from).map(Self)
            }
            fn layout(path: &str, to: &mut $crate::wire::Layout) {
                let values = [$($number.to_string()),*].join(",");
                to.push((path.to_owned(), format!("{} = {values}", stringify!($width))));
            }
        }
    )*};
}

/// Defines an API, one entry for each request or event:
///
/// ```text
/// /// Documentation.
/// KIND Type = vpp_name "crc" { fields } -> ReplyType = vpp_reply_name "crc" { fields }
/// ```
///
/// `call` has one reply, which is [`Done`] if `->` is omitted. `dump` has a reply per object, as
/// does `get`, which is paginated. `event` has none.
macro_rules! api {
    ($(#[$api_meta:meta])* $api:literal
        $($(#[$meta:meta])* $kind:ident $Type:ident = $name:ident $crc:literal { $($fields:tt)* }
        $(-> $(#[$reply_meta:meta])* $Reply:ident = $reply:ident $reply_crc:literal {
            $($reply_fields:tt)*
        })?)*
    ) => {
        $(#[$api_meta])*
        pub const API: $crate::define::Api = $crate::define::Api {
            name: $api,
            entries: &[$($crate::define::definitions!($kind $Type $($Reply)?)),*],
        };
        $(
            $crate::define::structure! { $(#[$meta])* $Type { $($fields)* } }
            $crate::define::entry! { $kind $Type $name $crc $($Reply $reply $reply_crc)? }
            $($crate::define::structure! {
                #[doc = concat!("The reply to [`", stringify!($Type), "`].")]
                $(#[$reply_meta])*
                $Reply { $($reply_fields)* }
            })?
        )*
    };
}

macro_rules! definitions {
    (call $Type:ident $($Reply:ident)?) => {
        &[<$Type as $crate::define::Message>::DEFINITION, <$Type as $crate::define::Call>::REPLY]
    };
    (event $Type:ident) => {
        &[<$Type as $crate::define::Message>::DEFINITION]
    };
    ($dump:ident $Type:ident $Details:ident) => {
        &[
            <$Type as $crate::define::Message>::DEFINITION,
            <$Details as $crate::define::Message>::DEFINITION,
            <$Type as $crate::define::Dump>::END,
        ]
    };
}

macro_rules! definition {
    ($Type:ident $kind:ident $($key:expr),*) => {
        $crate::define::Definition {
            key: concat!($($key),*),
            kind: $crate::define::Kind::$kind,
            layout: <$Type as $crate::wire::Wire>::layout,
            rewrite: $crate::define::rewrite::<$Type>,
        }
    };
}

macro_rules! entry {
    (@message $kind:ident $Type:ident $name:ident $crc:literal) => {
        impl $crate::define::Message for $Type {
            const DEFINITION: $crate::define::Definition =
                $crate::define::definition!($Type $kind stringify!($name), "_", $crc);
        }
    };
    (call $Type:ident $name:ident $crc:literal) => {
        $crate::define::entry! { @message Request $Type $name $crc }
        impl $crate::define::Call for $Type {
            type Reply = $crate::define::Done;
            const REPLY: $crate::define::Definition = {
                use $crate::define::Done;
                $crate::define::definition!(Done Reply stringify!($name), "_reply_e8d4e804")
            };
        }
    };
    (call $Type:ident $name:ident $crc:literal $Reply:ident $reply:ident $reply_crc:literal) => {
        $crate::define::entry! { @message Request $Type $name $crc }
        $crate::define::entry! { @message Reply $Reply $reply $reply_crc }
        impl $crate::define::Call for $Type {
            type Reply = $Reply;
            const REPLY: $crate::define::Definition =
                <$Reply as $crate::define::Message>::DEFINITION;
        }
        impl $crate::define::Reply for $Reply {
            fn retval(&self) -> i32 {
                self.retval
            }
        }
    };
    (dump $Type:ident $name:ident $crc:literal $Reply:ident $reply:ident $reply_crc:literal) => {
        $crate::define::entry! { @message Request $Type $name $crc }
        $crate::define::entry! { @message Reply $Reply $reply $reply_crc }
        impl $crate::define::Dump for $Type {
            type Details = $Reply;
            const END: $crate::define::Definition =
                <$crate::control::ControlPing as $crate::define::Call>::REPLY;
        }
    };
    (get $Type:ident $name:ident $crc:literal $Reply:ident $reply:ident $reply_crc:literal) => {
        $crate::define::entry! { @message Request $Type $name $crc }
        $crate::define::entry! { @message Reply $Reply $reply $reply_crc }
        impl $crate::define::Dump for $Type {
            type Details = $Reply;
            const END: $crate::define::Definition = {
                use $crate::define::PageEnd;
                $crate::define::definition!(PageEnd Reply stringify!($name), "_reply_53b48f5d")
            };
            fn resume(&mut self, cursor: u32) {
                self.cursor = Some(cursor);
            }
        }
    };
    (event $Type:ident $name:ident $crc:literal) => {
        $crate::define::entry! { @message Event $Type $name $crc }
        impl $crate::define::Event for $Type {}
    };
}

structure! {
    /// The reply to requests that return only a status.
    #[derive(Copy, Default, Eq)]
    Done {
        /// Always zero, because a failure is returned as an error.
        retval: i32,
    }

    /// The last message of a page in a paginated dump.
    #[derive(Copy, Default, Eq)]
    PageEnd {
        /// [`Code::EAGAIN`](crate::Code::EAGAIN) if there are more pages.
        retval: i32,
        /// The cursor of the next page.
        cursor: u32,
    }
}

impl Reply for Done {
    fn retval(&self) -> i32 {
        self.retval
    }
}

pub(crate) use {api, definition, definitions, entry, enumeration, field, flags, structure};
