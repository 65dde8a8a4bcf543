//! Declares an enum whose variants have names in the log or in snapshots.

macro_rules! named_enum {
    ($(#[$doc:meta])* $Name:ident { $($(#[$about:meta])* $Variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $Name { $($(#[$about])* $Variant,)* }

        impl $Name {
            pub const ALL: &[Self] = &[$(Self::$Variant,)*];

            pub fn as_str(self) -> &'static str {
                match self { $(Self::$Variant => $text,)* }
            }

            pub fn parse(text: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|it| it.as_str() == text)
            }
        }
    };
}
pub(crate) use named_enum;
