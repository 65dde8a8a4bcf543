//! The PostgreSQL connection URL. Its printed form has no password, and can be parsed again.

use crate::error::Error;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sqlx::ConnectOptions;
use sqlx::postgres::PgConnectOptions;
use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

/// The accepted query parameters, with libpq's names. Others are rejected, because they would be
/// silently ignored.
const PARAMETERS: [&str; 10] = [
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "host",
    "port",
    "dbname",
    "user",
    "password",
    "application_name",
];
/// The parameters that are printed as given. The others appear before the `?`.
const PRINTED: [&str; 5] = ["sslmode", "sslrootcert", "sslcert", "sslkey", "application_name"];
const DEFAULT_PORT: u16 = 5432;
/// The characters that are percent-encoded in a name: all but the unreserved ones of RFC 3986 §2.3.
const NAME: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH: &AsciiSet = &NAME.remove(b'/');

/// `postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=…`: omitted parts come from `PGHOST`, `PGUSER`, `PGPASSWORD`, `PGPASSFILE`
/// and so on, as with other programs (PostgreSQL 16, §34.1.1.2, §34.15).
#[derive(Clone, PartialEq, Eq)]
pub struct PostgresUrl(String);

impl PostgresUrl {
    pub(crate) fn options(&self) -> Result<PgConnectOptions, Error> {
        let text = move_user_to_query(&self.0);
        let options = PgConnectOptions::from_str(&text).map_err(|e| Error::Url(e.to_string()))?;
        Ok(options.disable_statement_logging())
    }

    /// The query parameters, each as `name=value`.
    fn parameters(&self) -> impl Iterator<Item = &str> {
        let all = self.0.split_once('?').map(|(_, all)| all).unwrap_or_default();
        all.split('&').filter(|parameter| !parameter.is_empty())
    }
}

fn name(parameter: &str) -> &str {
    parameter.split('=').next().unwrap_or_default()
}

/// `postgres://ann@/net?host=/run/postgresql` is valid for libpq, which omits the host for a
/// socket. The parser requires a host after a user, so the user is moved into a parameter.
fn move_user_to_query(text: &str) -> Cow<'_, str> {
    let moved = || {
        let (scheme, rest) = text.split_once("://")?;
        let (authority, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user, port) = authority.rsplit_once('@')?;
        let port = if port.is_empty() { port } else { port.strip_prefix(':')? };
        let (path, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let (user, password) = user.split_once(':').unwrap_or((user, ""));
        let mut moved = format!("{scheme}:///{}?{parameters}", path.trim_start_matches('/'));
        for (name, value) in [("user", user), ("password", password), ("port", port)] {
            if !value.is_empty() {
                // These two characters are special in a query string.
                let value = value.replace('&', "%26").replace('+', "%2B");
                moved.push_str(&format!("&{name}={value}"));
            }
        }
        Some(moved)
    };
    moved().map_or(Cow::Borrowed(text), Cow::Owned)
}

impl FromStr for PostgresUrl {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if !text.starts_with("postgres://") && !text.starts_with("postgresql://") {
            return Err(Error::Url("it does not start with postgres://".to_owned()));
        }
        let new = Self(text.to_owned());
        if let Some(unknown) = new.parameters().map(name).find(|name| !PARAMETERS.contains(name)) {
            return Err(Error::Url(format!(
                "unknown parameter {unknown:?}; expected one of {}",
                PARAMETERS.join(", ")
            )));
        }
        new.options()?;
        Ok(new)
    }
}

impl fmt::Display for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Cannot fail: the URL was parsed before.
        let Ok(o) = self.options() else { return f.write_str("postgres://") };
        let encoded = |text| utf8_percent_encode(text, NAME);
        let (user, port) = (encoded(o.get_username()), o.get_port());
        let database = encoded(o.get_database().unwrap_or_default());
        let socket = o.get_socket().map(|dir| dir.to_string_lossy());
        let socket = socket.or_else(|| o.get_host().starts_with('/').then(|| o.get_host().into()));
        let mut parameters = Vec::new();
        match (socket, o.get_host()) {
            (Some(dir), _) => {
                write!(f, "postgres://{user}@/{database}")?;
                parameters.push(format!("host={}", utf8_percent_encode(&dir, PATH)));
                parameters.extend((port != DEFAULT_PORT).then(|| format!("port={port}")));
            }
            (None, host) if host.contains(':') && !host.starts_with('[') => {
                write!(f, "postgres://{user}@[{host}]:{port}/{database}")?;
            }
            (None, host) => write!(f, "postgres://{user}@{host}:{port}/{database}")?,
        }
        let printed = self.parameters().filter(|parameter| PRINTED.contains(&name(parameter)));
        parameters.extend(printed.map(str::to_owned));
        match parameters.is_empty() {
            true => Ok(()),
            false => write!(f, "?{}", parameters.join("&")),
        }
    }
}

impl fmt::Debug for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_never_shown() {
        for text in [
            "postgres://ann:s3cret@db.example:5433/net",
            "postgresql://ann@db.example:5433/net?password=s3cret",
        ] {
            let url: PostgresUrl = text.parse().unwrap();
            assert_eq!(url.to_string(), "postgres://ann@db.example:5433/net");
            assert_eq!(format!("{url:?}"), url.to_string());
        }
    }

    #[test]
    fn printed_url_round_trips() {
        let options = |url: &PostgresUrl| {
            let o = url.options().unwrap();
            let address = (o.get_host().to_owned(), o.get_socket().cloned(), o.get_port());
            let who = (o.get_username().to_owned(), o.get_database().map(str::to_owned));
            (address, who, format!("{:?}", o.get_ssl_mode()))
        };
        for (given, printed) in [
            ("postgres://ann:s3cret@db.example/net", "postgres://ann@db.example:5432/net"),
            (
                "postgres://ann@db/net?password=s3cret&sslmode=verify-full&sslrootcert=/etc/ca.pem",
                "postgres://ann@db:5432/net?sslmode=verify-full&sslrootcert=/etc/ca.pem",
            ),
            (
                "postgres:///net?host=/run/postgresql&user=ann&password=s3cret",
                "postgres://ann@/net?host=/run/postgresql",
            ),
            (
                "postgres://a%40b:s3%26+cret@:5433/my%20net?host=/tmp",
                "postgres://a%40b@/my%20net?host=/tmp&port=5433",
            ),
            ("postgres://ann@%2Frun%2Fpg/net", "postgres://ann@/net?host=/run/pg"),
            ("postgres://ann@[::1]:5433/net", "postgres://ann@[::1]:5433/net"),
        ] {
            let url: PostgresUrl = given.parse().unwrap();
            assert_eq!(url.to_string(), printed);
            let again: PostgresUrl = printed.parse().unwrap();
            assert_eq!((again.to_string().as_str(), options(&again)), (printed, options(&url)));
        }
    }

    #[test]
    fn invalid_url_error_omits_the_url() {
        for bad in [
            "",
            "mysql://ann:s3cret@db/net",
            "s3cret",
            "postgres://ann:s3cret@db:port/net",
            "postgres://ann:s3cret@db:99999/net",
            "postgres://ann:s3cret@db/net?sslmode=often",
            "postgres://ann:s3cret@db/net?passwd=s3cret",
        ] {
            let error = bad.parse::<PostgresUrl>().unwrap_err();
            assert_eq!(error.code(), "view_url_invalid");
            assert!(
                !error.to_string().contains("s3cret") && error.to_string().contains("DATABASE"),
                "{error}"
            );
        }
    }
}
