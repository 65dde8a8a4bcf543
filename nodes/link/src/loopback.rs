//! The loopback listener to which a login in the browser returns its result (RFC 8252, section 7.3).
//!
//! The link is visible in the process list, so its state value does not stop other local users from submitting a token
//! of their own cluster. The listener therefore also checks which user has opened the connection.

use anyhow::{Context, Result};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::Url;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Browsers open idle connections ahead of a request.
const CONNECTIONS_MAX: usize = 32;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a request's head. Browsers add the cookies of every other service on 127.0.0.1.
const HEAD_MAX: u64 = 128 << 10;

pub struct Callback {
    listener: TcpListener,
    pub port: u16,
    pub state: String,
}

impl Callback {
    pub async fn listen() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.context("cannot listen on 127.0.0.1; use --no-browser")?;
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| anyhow::anyhow!("no randomness: {error}"))?;
        let (port, state) = (listener.local_addr()?.port(), URL_SAFE_NO_PAD.encode(random));
        Ok(Self { listener, port, state })
    }

    /// Waits for a request with the right state value from one of these users, and returns the named parameters.
    pub async fn receive<const N: usize>(
        self,
        uids: [u32; 2],
        names: [&'static str; N],
    ) -> Result<[String; N]> {
        let mut requests = JoinSet::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if requests.len() < CONNECTIONS_MAX => {
                    let (stream, _) = accepted?;
                    requests.spawn(timeout(REQUEST_TIMEOUT, respond(stream, self.state.clone(), uids, names)));
                }
                Some(done) = requests.join_next() => {
                    if let Ok(Ok(Some(code))) = done {
                        return Ok(code);
                    }
                }
            }
        }
    }
}

async fn respond<const N: usize>(
    mut stream: TcpStream,
    state: String,
    uids: [u32; 2],
    names: [&'static str; N],
) -> Option<[String; N]> {
    let mut lines = BufReader::new((&mut stream).take(HEAD_MAX)).lines();
    let request = lines.next_line().await.ok()??;
    // Closing a socket with unread data would reset the connection.
    while !lines.next_line().await.ok()??.is_empty() {}
    let is_trusted = client_uid(&stream).is_some_and(|uid| uids.contains(&uid));
    let code = parameters_of(&request, &state, names).filter(|_| is_trusted);
    let (status, text) = match (&code, is_trusted) {
        (Some(_), _) => ("200 OK", "Done. Close this tab; the terminal shows the result."),
        (None, true) => ("400 Bad Request", "This link belongs to another login."),
        (None, false) => (
            "403 Forbidden",
            "Another user has started this login. Run it again with --no-browser.",
        ),
    };
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\ncache-control: no-store\r\nconnection: close\r\n\r\n{text}",
        text.len()
    );
    let _ = stream.write_all(response.as_bytes()).await;
    code
}

fn parameters_of<const N: usize>(
    request_line: &str,
    state: &str,
    names: [&str; N],
) -> Option<[String; N]> {
    let query = request_line.strip_prefix("GET /?")?.split(' ').next()?;
    let url = Url::parse(&format!("http://localhost/?{query}")).ok()?;
    let value = |name: &str| url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value);
    value("state").filter(|received| received == state)?;
    let values = names.into_iter().filter_map(|name| value(name).map(String::from));
    values.collect::<Vec<_>>().try_into().ok()
}

/// The owner of the socket at the other end of a loopback connection.
fn client_uid(stream: &TcpStream) -> Option<u32> {
    let text = |address: SocketAddr| match address {
        SocketAddr::V4(it) => {
            Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(it.ip().octets()), it.port()))
        }
        SocketAddr::V6(_) => None,
    };
    let (client, server) = (text(stream.peer_addr().ok()?)?, text(stream.local_addr().ok()?)?);
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        // State 01 is ESTABLISHED. A socket that its process has closed may be listed as root's.
        [_, local, remote, "01", _, _, _, uid, ..] if *local == client && *remote == server => {
            uid.parse().ok()
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn get(port: u16, target: &str) -> String {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        stream
            .write_all(format!("GET {target} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response.split(' ').nth(1).unwrap().to_owned()
    }

    #[tokio::test]
    async fn only_the_right_state_from_the_right_user_ends_the_wait() {
        let uid = rustix::process::geteuid().as_raw();
        for (trusted, wrong_status, right_status) in [(uid, "400", "200"), (uid + 1, "403", "403")]
        {
            let callback = Callback::listen().await.unwrap();
            let (port, state) = (callback.port, callback.state.clone());
            let code = tokio::spawn(callback.receive([trusted; 2], ["code"]));
            let _idle = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
            for wrong in
                ["/favicon.ico", "/?code=a", "/?state=&code=a", &format!("/?state={state}")]
            {
                assert_eq!(get(port, wrong).await, wrong_status, "{wrong}");
            }
            assert_eq!(get(port, &format!("/?state={state}&code=b")).await, right_status);
            match trusted == uid {
                true => assert_eq!(code.await.unwrap().unwrap(), ["b"]),
                false => assert!(!code.is_finished()),
            }
        }
    }
}
