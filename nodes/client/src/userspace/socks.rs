//! SOCKS5 (RFC 1928): the CONNECT command, without authentication.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The first byte of each message.
pub(super) const VERSION: u8 = 5;
const CONNECT: u8 = 1;
/// Authentication methods.
const NO_AUTH: u8 = 0;
const NO_ACCEPTABLE_METHODS: u8 = 0xff;
/// Address types.
const IPV4: u8 = 1;
const DOMAIN_NAME: u8 = 3;
const IPV6: u8 = 4;

/// Reply codes.
const SUCCEEDED: u8 = 0;
const GENERAL_FAILURE: u8 = 1;
const NETWORK_UNREACHABLE: u8 = 3;
const HOST_UNREACHABLE: u8 = 4;
const CONNECTION_REFUSED: u8 = 5;
const COMMAND_NOT_SUPPORTED: u8 = 7;
const ADDRESS_TYPE_NOT_SUPPORTED: u8 = 8;

/// Negotiates the method and reads the request's host and port. Unsupported requests get an error
/// reply.
pub(super) async fn read_request(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<(String, u16)> {
    let [version, count] = read(client).await?;
    let mut methods = vec![0; usize::from(count)];
    client.read_exact(&mut methods).await?;
    if version != VERSION || !methods.contains(&NO_AUTH) {
        client.write_all(&[VERSION, NO_ACCEPTABLE_METHODS]).await?;
        let detail = "the client requires authentication, which this proxy does not support";
        return Err(io::Error::new(ErrorKind::PermissionDenied, detail));
    }
    client.write_all(&[VERSION, NO_AUTH]).await?;
    let [_, command, _, kind] = read(client).await?;
    let host = match kind {
        IPV4 => IpAddr::from(Ipv4Addr::from(read::<4>(client).await?)).to_string(),
        IPV6 => IpAddr::from(Ipv6Addr::from(read::<16>(client).await?)).to_string(),
        DOMAIN_NAME => {
            let [length] = read(client).await?;
            let mut name = vec![0; usize::from(length)];
            client.read_exact(&mut name).await?;
            String::from_utf8(name).map_err(|_| ErrorKind::InvalidData)?
        }
        _ => {
            return reject(client, ADDRESS_TYPE_NOT_SUPPORTED, "unknown SOCKS5 address type").await;
        }
    };
    let port = u16::from_be_bytes(read(client).await?);
    match command {
        CONNECT => Ok((host, port)),
        _ => reject(client, COMMAND_NOT_SUPPORTED, "this proxy supports only TCP CONNECT").await,
    }
}

async fn reject<T>(
    client: &mut (impl AsyncWrite + Unpin),
    code: u8,
    detail: &str,
) -> io::Result<T> {
    write_reply(client, code).await?;
    Err(io::Error::new(ErrorKind::Unsupported, detail))
}

async fn read<const N: usize>(client: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    client.read_exact(&mut bytes).await?;
    Ok(bytes)
}

/// Sends the reply to CONNECT: success, or the code for `error`.
pub(super) async fn write_connect_reply(
    client: &mut (impl AsyncWrite + Unpin),
    error: Option<ErrorKind>,
) -> io::Result<()> {
    let code = match error {
        None => SUCCEEDED,
        Some(ErrorKind::ConnectionRefused) => CONNECTION_REFUSED,
        Some(ErrorKind::NetworkUnreachable) => NETWORK_UNREACHABLE,
        Some(ErrorKind::HostUnreachable | ErrorKind::TimedOut) => HOST_UNREACHABLE,
        Some(_) => GENERAL_FAILURE,
    };
    write_reply(client, code).await
}

/// The bound address is left as zero, because no client needs it.
async fn write_reply(client: &mut (impl AsyncWrite + Unpin), code: u8) -> io::Result<()> {
    client.write_all(&[VERSION, code, 0, IPV4, 0, 0, 0, 0, 0, 0]).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `sent` in one packet, then checks the reply and the parsed target.
    async fn check(sent: &[u8], reply: &[u8], expected: Option<(&str, u16)>) {
        let (mut client, mut proxy) = tokio::io::duplex(1_024);
        client.write_all(sent).await.unwrap();
        client.shutdown().await.unwrap();
        let found = read_request(&mut proxy).await.ok();
        drop(proxy);
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        let found = found.as_ref().map(|(host, port)| (host.as_str(), *port));
        assert_eq!((received.as_slice(), found), (reply, expected), "{sent:?}");
    }

    #[tokio::test]
    async fn all_address_types_are_parsed() {
        let with = |request: &[u8]| [&[5, 1, 0], request].concat();
        let ipv4 = with(&[5, 1, 0, 1, 10, 0, 0, 3, 0, 80]);
        check(&ipv4, &[5, 0], Some(("10.0.0.3", 80))).await;
        let ipv6 = with(&[&[5, 1, 0, 4, 0xfd][..], &[0; 14], &[3, 1, 0]].concat());
        check(&ipv6, &[5, 0], Some(("fd00::3", 256))).await;
        let name = with(&[&[5, 1, 0, 3, 2][..], b"Db", &[0, 22]].concat());
        check(&name, &[5, 0], Some(("Db", 22))).await;
        // The client offers both password authentication and none.
        check(&[&[5, 2, 2, 0], &ipv4[3..]].concat(), &[5, 0], Some(("10.0.0.3", 80))).await;
    }

    #[tokio::test]
    async fn unsupported_requests_get_the_matching_reply_code() {
        check(&[5, 1, 2], &[5, 0xff], None).await;
        let refused = |code: u8| [5, 0, 5, code, 0, 1, 0, 0, 0, 0, 0, 0];
        // UDP ASSOCIATE.
        check(&[5, 1, 0, 5, 3, 0, 1, 0, 0, 0, 0, 0, 0], &refused(7), None).await;
        check(&[5, 1, 0, 5, 1, 0, 9], &refused(8), None).await;
        check(&[5, 1, 0, 5, 1, 0, 3, 9, b'x'], &[5, 0], None).await;
    }
}
