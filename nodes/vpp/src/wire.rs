//! The wire format: consecutive big-endian fields without padding.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Why bytes could not be decoded as a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub(crate) String);

/// Why a value does not fit into its field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub(crate) String);

/// Each field of a message in order: its path, such as `peer.allowed_ips[n_allowed_ips].len`, and
/// its type, such as `u8`. An enumeration's values follow its type: `u8 = 0,1,2`.
pub type Layout = Vec<(String, String)>;

/// Returns the path of a field inside the structure at `path`.
pub(crate) fn join(path: &str, field: &str) -> String {
    // Rust writes `r#type` for a field that VPP calls `type`.
    let field = field.trim_start_matches("r#");
    if path.is_empty() { field.to_owned() } else { format!("{path}.{field}") }
}

/// A value with a wire encoding.
pub trait Wire: Sized {
    /// Appends the value.
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid>;
    /// Decodes a value from the front of the reader.
    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed>;
    /// Appends the value's fields, all under `path`.
    fn layout(path: &str, to: &mut Layout);
}

/// The unread part of a message.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Consumes the next `count` bytes.
    pub fn take_bytes(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        let Some((taken, rest)) = self.rest.split_at_checked(count) else {
            let short = count - self.rest.len();
            return Err(Malformed(format!("it is truncated by {short} bytes")));
        };
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let mut array = [0; N];
        array.copy_from_slice(self.take_bytes(N)?);
        Ok(array)
    }

    /// Rejects trailing bytes after the last field.
    pub fn end(self) -> Result<(), Malformed> {
        match self.rest.len() {
            0 => Ok(()),
            left => Err(Malformed(format!("{left} bytes follow its last field"))),
        }
    }
}

macro_rules! numbers {
    ($($type:ident $put:ident $get:ident),*) => {$(
        impl Wire for $type {
            fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
                to.extend(self.$put());
                Ok(())
            }
            fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
                Ok($type::$get(from.array()?))
            }
            fn layout(path: &str, to: &mut Layout) {
                to.push((path.to_owned(), stringify!($type).to_owned()));
            }
        }
    )*};
}

// VPP sends floating-point numbers in native byte order.
numbers!(
    u8 to_be_bytes from_be_bytes, u16 to_be_bytes from_be_bytes, u32 to_be_bytes from_be_bytes,
    u64 to_be_bytes from_be_bytes, i32 to_be_bytes from_be_bytes, f64 to_ne_bytes from_ne_bytes
);

impl Wire for bool {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        u8::from(*self).put(to)
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(u8::get(from)? != 0)
    }
    fn layout(path: &str, to: &mut Layout) {
        to.push((path.to_owned(), "bool".to_owned()));
    }
}

/// An index that may be absent. VPP writes all bits set for "none", "any" or "choose one".
impl Wire for Option<u32> {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        self.unwrap_or(u32::MAX).put(to)
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Some(u32::get(from)?).filter(|index| *index != u32::MAX))
    }
    fn layout(path: &str, to: &mut Layout) {
        u32::layout(path, to);
    }
}

impl<T: Wire + Copy + Default, const N: usize> Wire for [T; N] {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        self.iter().try_for_each(|item| item.put(to))
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut items = [T::default(); N];
        for item in &mut items {
            *item = T::get(from)?;
        }
        Ok(items)
    }
    fn layout(path: &str, to: &mut Layout) {
        T::layout(&format!("{path}[{N}]"), to);
    }
}

impl Wire for Ipv4Addr {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        self.octets().put(to)
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(from.array::<4>()?.into())
    }
    fn layout(path: &str, to: &mut Layout) {
        <[u8; 4]>::layout(path, to);
    }
}

impl Wire for IpAddr {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        u8::from(self.is_ipv6()).put(to)?;
        address_bytes(*self).put(to)
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let family = u8::get(from)?;
        let bytes = from.array::<16>()?;
        address_from(family, bytes)
            .ok_or_else(|| Malformed(format!("an address has the unknown family {family}")))
    }
    fn layout(path: &str, to: &mut Layout) {
        to.push((format!("{path}.af"), "u8 = 0,1".to_owned()));
        <[u8; 16]>::layout(&format!("{path}.un"), to);
    }
}

/// An address that may be absent. VPP writes it as 0.0.0.0.
impl Wire for Option<IpAddr> {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        self.unwrap_or(Ipv4Addr::UNSPECIFIED.into()).put(to)
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Some(IpAddr::get(from)?).filter(|address| !address.is_unspecified()))
    }
    fn layout(path: &str, to: &mut Layout) {
        IpAddr::layout(path, to);
    }
}

/// Encodes an address of either family in 16 bytes.
pub(crate) fn address_bytes(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V6(v6) => v6.octets(),
        IpAddr::V4(v4) => {
            let [a, b, c, d] = v4.octets();
            [a, b, c, d, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]
        }
    }
}

/// Decodes an address of family 0 (IPv4) or 1 (IPv6) from 16 bytes.
pub(crate) fn address_from(family: u8, bytes: [u8; 16]) -> Option<IpAddr> {
    let [a, b, c, d, ..] = bytes;
    match family {
        0 => Some(Ipv4Addr::new(a, b, c, d).into()),
        1 => Some(Ipv6Addr::from(bytes).into()),
        _ => None,
    }
}

/// A list that is preceded by a length field.
pub trait List {
    /// The element type.
    type Item: Wire;
    /// The elements to encode.
    fn items(&self) -> &[Self::Item];
    /// Builds the list from decoded elements.
    fn from_items(items: Vec<Self::Item>) -> Self;
}

impl<T: Wire> List for Vec<T> {
    type Item = T;
    fn items(&self) -> &[T] {
        self
    }
    fn from_items(items: Vec<T>) -> Self {
        items
    }
}

/// Appends the number of items as a `Count`, then the items.
pub(crate) fn put_list<Count: Wire + TryFrom<usize>>(
    list: &impl List,
    name: &str,
    to: &mut Vec<u8>,
) -> Result<(), Invalid> {
    let items = list.items();
    let count = Count::try_from(items.len()).map_err(|_| {
        let max = 256_u64.pow(size_of::<Count>() as u32) - 1;
        Invalid(format!("`{name}` has {} items; the maximum is {max}", items.len()))
    })?;
    count.put(to)?;
    items.iter().try_for_each(|item| item.put(to))
}

/// Decodes the number of items, then the items.
pub(crate) fn get_list<Count: Wire + Into<u32>, L: List>(
    from: &mut Reader<'_>,
) -> Result<L, Malformed> {
    let count: u32 = Count::get(from)?.into();
    // Grow the list item by item, so that a bogus count cannot allocate memory.
    (0..count).map(|_| L::Item::get(from)).collect::<Result<_, _>>().map(L::from_items)
}

/// Appends a string in a fixed-size field whose last byte is always zero.
pub(crate) fn put_text(
    text: &str,
    field_size: usize,
    name: &str,
    to: &mut Vec<u8>,
) -> Result<(), Invalid> {
    if text.len() >= field_size {
        let max = field_size - 1;
        return Err(Invalid(format!(
            "`{name}` is {} bytes long; the maximum is {max}",
            text.len()
        )));
    }
    if text.contains('\0') {
        return Err(Invalid(format!("`{name}` contains a zero byte")));
    }
    to.extend(text.as_bytes());
    to.resize(to.len() + field_size - text.len(), 0);
    Ok(())
}

/// Decodes a string from a fixed-size field, up to the first zero byte.
pub(crate) fn get_text(field_size: usize, from: &mut Reader<'_>) -> Result<String, Malformed> {
    let bytes = from.take_bytes(field_size)?.split(|byte| *byte == 0).next().unwrap_or_default();
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

/// Appends a length-prefixed string.
pub(crate) fn put_long_text(text: &str, name: &str, to: &mut Vec<u8>) -> Result<(), Invalid> {
    let length =
        u32::try_from(text.len()).map_err(|_| Invalid(format!("`{name}` is longer than 4 GiB")))?;
    length.put(to)?;
    to.extend(text.as_bytes());
    Ok(())
}

/// Decodes a length-prefixed string.
pub(crate) fn get_long_text(from: &mut Reader<'_>) -> Result<String, Malformed> {
    let length = u32::get(from)?;
    Ok(String::from_utf8_lossy(from.take_bytes(length as usize)?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        fn check<T: Wire + PartialEq + std::fmt::Debug>(value: T, length: usize) {
            let mut bytes = Vec::new();
            value.put(&mut bytes).unwrap();
            assert_eq!(bytes.len(), length, "{value:?}");
            let mut reader = Reader::new(&bytes);
            assert_eq!(T::get(&mut reader).unwrap(), value);
            reader.end().unwrap();
            // Every truncated message is rejected.
            for short in 0..length {
                assert!(T::get(&mut Reader::new(&bytes[..short])).is_err(), "{value:?} {short}");
            }
        }
        check(0x1234_u16, 2);
        check(-2_i32, 4);
        check(1.5_f64, 8);
        check(Some(7_u32), 4);
        check(None::<u32>, 4);
        check([1_u32, 2, 3, 4], 16);
        check::<IpAddr>("10.1.2.3".parse().unwrap(), 17);
        check::<IpAddr>("fd00::1".parse().unwrap(), 17);
        check(None::<IpAddr>, 17);
    }

    #[test]
    fn bogus_count_is_an_error_and_allocates_nothing() {
        let huge = u32::MAX.to_be_bytes();
        let error = get_list::<u32, Vec<u64>>(&mut Reader::new(&huge)).unwrap_err();
        assert_eq!(error.to_string(), "it is truncated by 8 bytes");
        assert!(get_long_text(&mut Reader::new(&huge)).is_err());
    }

    #[test]
    fn fixed_size_text_fills_its_field() {
        let mut bytes = Vec::new();
        put_text("abc", 8, "tag", &mut bytes).unwrap();
        assert_eq!(bytes, b"abc\0\0\0\0\0");
        assert_eq!(get_text(8, &mut Reader::new(&bytes)).unwrap(), "abc");
        let error = put_text("12345678", 8, "tag", &mut bytes).unwrap_err();
        assert_eq!(error.to_string(), "`tag` is 8 bytes long; the maximum is 7");
        assert!(put_text("a\0b", 8, "tag", &mut bytes).is_err());
        let long = put_list::<u8>(&vec![0_u8; 256], "paths", &mut bytes).unwrap_err();
        assert_eq!(long.to_string(), "`paths` has 256 items; the maximum is 255");
    }
}
