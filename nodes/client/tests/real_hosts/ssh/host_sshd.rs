//! The host's limits and logs for sshd also cover the peers with a rule.

use super::HOST;
use super::kit::{IPV4, IPV6, Office};

pub fn our_sshd_is_the_hosts_sshd(office: &mut Office) {
    let Office { host, laptop, .. } = *office;
    host.run(
        "echo 'ALL: ALL' >/etc/hosts.deny; echo 'sshd: ALL' >/etc/hosts.allow
        echo 'session optional pam_exec.so /usr/bin/logger -t sshd login' >>/etc/pam.d/sshd",
    );
    office.assert_login(laptop, "deploy", IPV4);
    office.assert_login(laptop, "git", IPV4);
    office.run(laptop, &format!(
        "env SSH_ASKPASS=echo SSH_ASKPASS_REQUIRE=force ssh -F config -oBatchMode=no -oNumberOfPasswordPrompts=1 other@{IPV4} true"
    )).unwrap_err();
    let address = office.controller.address("laptop");
    for line in
        ["Accepted none for deploy", "Accepted publickey for git", "Failed password for other"]
    {
        host.wait_for(&format!(r"journalctl _SYSTEMD_UNIT=ssh.service | grep -E ' sshd(-session)?\[[0-9]+\]: {line} from {address} '"));
    }

    host.run("echo '@include missing' >>/etc/pam.d/sshd");
    office.wait_for_state("broken", "PAM");
    host.run("sed -i '$d' /etc/pam.d/sshd");
    office.wait_for_state("on", "");

    host.run("echo 'account required pam_succeed_if.so service != sshd' >>/etc/pam.d/sshd");
    office.log_in(laptop, "deploy", IPV4).unwrap_err();
    host.run("sed -i '$d' /etc/pam.d/sshd; rm /etc/hosts.allow; echo 'sshd: ALL' >/etc/hosts.deny");
    office.log_in(laptop, "deploy", IPV4).unwrap_err();
    assert!(host.run("cvlancli ssh status").contains("hosts.allow"));
    office.wait_for_state("unknown", "hosts.allow");
    host.run("rm /etc/hosts.deny");
    office.assert_login(laptop, "deploy", IPV4);
}

pub fn port_22_stays_with_its_owner(office: &mut Office) {
    let Office { host, laptop, .. } = *office;
    let configure = |line: &str| {
        host.run(&format!("echo {line} >/etc/ssh/sshd_config.d/listen.conf; systemctl restart ssh"))
    };
    configure("AddressFamily inet");
    host.run("cvlancli ssh status");
    office.assert_login(laptop, "deploy", IPV4);
    assert!(office.log_in(laptop, "git", IPV6).unwrap_err().contains("refused"));

    configure(&format!("ListenAddress {HOST}"));
    office.wait_for_state("broken", "ListenAddress");
    assert!(office.log_in(laptop, "git", IPV4).unwrap_err().contains("refused"));
    assert!(host.run("cvlancli ssh off; ! cvlancli ssh on").contains("excludes the tunnel"));

    configure("Port 2222");
    host.run("cvlancli ssh on; systemd-run -u forge systemd-socket-activate -l 22 -a --inetd /bin/echo SSH-2.0-forge");
    office.wait_for_state("broken", "another server");
    assert_eq!(
        office.run(laptop, &format!("bash -c 'cat </dev/tcp/{IPV4}/22'")).unwrap(),
        "SSH-2.0-forge"
    );
    assert!(host.run("cvlancli ssh off; ! cvlancli ssh on").contains("another server"));

    host.run("systemctl stop forge ssh; systemctl start ssh.socket; cvlancli ssh on");
    office.assert_login(laptop, "deploy", IPV4);
}

pub fn a_host_of_0_4_changes_only_where_it_must(office: &mut Office) {
    let Office { host, laptop, .. } = *office;
    host.run(&format!(
        "rm /var/lib/cvlan-ssh/as-host-sshd; cvlancli ssh status; sed -i /cvlancli/d /etc/pam.d/sshd
        echo 'sshd: 192.0.2.99' >/etc/hosts.deny
        echo ListenAddress {HOST} >/etc/ssh/sshd_config.d/listen.conf; systemctl restart ssh"
    ));
    assert!(host.run("cvlancli ssh status").contains("run `cvlancli ssh on` again"));
    office.assert_login(laptop, "deploy", IPV4);
    host.run("! grep cvlancli /etc/pam.d/sshd");

    host.run("echo 'session optional pam_exec.so /usr/bin/logger -t sshd login' >>/etc/pam.d/sshd");
    office.assert_login(laptop, "deploy", IPV4);
    office.assert_login(laptop, "git", IPV4);
}
