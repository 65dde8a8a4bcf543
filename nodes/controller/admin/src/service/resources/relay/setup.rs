//! The commands that start a new stand-alone relay on its host.

use cvlan_core::relay::DEFAULT_PORT;
use cvlan_proto::v1::RelaySetup;

const ENV_FILE: &str = "/etc/cvlan/relay.env";

/// The key passes only through the shell's builtin `echo`, so no process has it in its arguments.
pub(super) fn commands(key: &str, endpoints: &[String]) -> RelaySetup {
    let port = endpoints.first().and_then(|endpoint| endpoint.rsplit_once(':')?.1.parse().ok());
    let port: u16 = port.unwrap_or(DEFAULT_PORT);
    let mut configure = vec![
        format!("install -D -m 600 /dev/null {ENV_FILE}"),
        format!("echo 'CVLAN_RELAY_KEY={key}' >> {ENV_FILE}"),
    ];
    if port != DEFAULT_PORT {
        configure.push(format!("echo 'CVLAN_RELAY_LISTEN=[::]:{port}' >> {ENV_FILE}"));
    }
    // The image's user may not bind a privileged port on the host's network.
    let user = if port < 1024 { " --user 0 --cap-drop ALL --cap-add NET_BIND_SERVICE" } else { "" };
    RelaySetup {
        configure,
        // A relay that is already running has to read its new key.
        start_package: "systemctl enable cvlan-relay && systemctl restart cvlan-relay".to_owned(),
        start_container: format!(
            "docker run -d --name cvlan-relay --restart always --network host{user} --env-file \
             {ENV_FILE} cvlan-controller cvlan-api relay"
        ),
        udp_port: port.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_relay_listens_on_the_port_of_its_first_endpoint() {
        for (endpoint, port, has_listen_line, is_privileged) in [
            ("a:8444", 8444, false, false),
            ("[2001:db8::1]:3478", 3478, true, false),
            ("a:443", 443, true, true),
        ] {
            let setup = commands("cvu_x", &[endpoint.to_owned(), "b:9".to_owned()]);
            assert_eq!(setup.udp_port, port);
            let listen = format!("CVLAN_RELAY_LISTEN=[::]:{port}'");
            assert_eq!(setup.configure.concat().contains(&listen), has_listen_line);
            assert_eq!(setup.start_container.contains("NET_BIND_SERVICE"), is_privileged);
        }
    }
}
