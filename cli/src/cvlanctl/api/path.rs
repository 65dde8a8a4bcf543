//! The path and the query of an operation.

use crate::failure::Failure;
use cvlan_operations::{Operation, Route};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Characters to escape in a path segment or query value: all except letters, digits and - . _ ~ @
const SEGMENT: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'@');

/// An operation with one more query parameter.
pub struct WithParameter<O> {
    operation: O,
    name: &'static str,
    value: Option<String>,
}

pub trait Query: Operation + Sized {
    /// Adds a query parameter, unless its value is `None`.
    fn query<'a>(
        self,
        name: &'static str,
        value: impl Into<Option<&'a str>>,
    ) -> WithParameter<Self> {
        WithParameter { operation: self, name, value: value.into().map(str::to_owned) }
    }
}

impl<O: Operation> Query for O {}

impl<O: Operation> Operation for WithParameter<O> {
    type Request = O::Request;
    type Response = O::Response;
    const ROUTE: &'static Route = O::ROUTE;

    fn values(&self) -> Vec<Option<&str>> {
        self.operation.values()
    }

    fn path<E>(&self, encode: impl Fn(&str) -> Result<String, E>) -> Result<String, E> {
        let path = self.operation.path(encode)?;
        Ok(match &self.value {
            Some(value) => with_parameter(&path, self.name, value),
            None => path,
        })
    }
}

/// The path below `/api/v1`, with the query.
pub fn path_of(operation: &impl Operation) -> Result<String, Failure> {
    operation.path(segment)
}

pub(super) fn with_parameter(path: &str, name: &str, value: &str) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}{name}={}", encoded(value))
}

/// Percent-encodes a value for a path or query.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).to_string()
}

/// Encodes a name as a path segment. Rejects `.` and `..`, which would change the path.
pub fn segment(name: &str) -> Result<String, Failure> {
    match name {
        "" | "." | ".." => Err(Failure::usage(format!("{name:?} is not a valid name"))),
        name => Ok(encoded(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_without_a_value_are_omitted() {
        let list = cvlan_operations::NodeList { t: "acme" };
        let list = list.query("sort", None).query("q", "a&b").query("cvlan", "office");
        assert_eq!(path_of(&list).unwrap(), "/tenants/acme/nodes?q=a%26b&cvlan=office");
    }

    #[test]
    fn dot_segments_are_not_valid_names() {
        for (name, wanted) in [
            ("web-1", Some("web-1")),
            ("a b/c", Some("a%20b%2Fc")),
            ("..", None),
            (".", None),
            ("", None),
            ("?x", Some("%3Fx")),
        ] {
            assert_eq!(segment(name).ok().as_deref(), wanted, "{name}");
        }
    }
}
