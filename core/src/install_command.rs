//! Builds the install command, which installs CVLAN on a machine and enrols it.
//!
//! A new machine does not yet trust the controller's certificate. The command therefore pins the
//! hash of the script, and the script pins the hashes of the packages. The token is piped to keep
//! it out of the process list.

use sha2::{Digest, Sha256};

/// URL path of the script on a controller.
pub const SCRIPT: &str = "/install/machine.sh";

/// Connect timeout per controller, in seconds.
const CONNECT_TIMEOUT_S: u32 = 10;

/// Returns the install command. `urls` are the controllers' agent listeners; the first that serves
/// the script is used.
///
/// The command starts with `true`, because `sudo for …` is a syntax error. The script gets its own text as an argument,
/// and runs that through sudo if it is not root. `sudo sh -c '…'` around everything would log the token.
pub fn install_command(script: &str, secret: &str, urls: &[String]) -> String {
    // The shell's `$(…)` strips trailing newlines.
    let hash = hex::encode(Sha256::digest(script.trim_end_matches('\n')));
    let quoted = |url: &String| format!("'{}'", url.replace('\'', r"'\''"));
    let urls = urls.iter().map(quoted).collect::<Vec<_>>().join(" ");
    format!(
        "true; for u in {urls}; do s=$(curl -fsSk --connect-timeout {CONNECT_TIMEOUT_S} \"$u{SCRIPT}\") && \
         {{ printf %s \"$s\" | sha256sum | grep -q ^{hash} && break; \
         echo \"$u runs another version; get a new install command with: cvlanctl token create --install\" >&2; }}; \
         s=; done; [ -n \"$s\" ] && echo {secret} | sh -c \"$s\" cvlan \"$u\" \"$s\""
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const SCRIPT_TEXT: &str = "read -r token\necho \"$token joins at $1\"\n";

    /// Runs the command against these controllers. The mock `curl` returns the script, a different
    /// one from `altered`, and nothing from `down`.
    fn check(hosts: &[&str], joins_at: Option<&str>, asks_for_new_command: bool) {
        let urls: Vec<String> = hosts.iter().map(|host| format!("https://{host}:8444")).collect();
        let line = install_command(SCRIPT_TEXT, "cvj_abc", &urls);
        let curl = format!(
            "curl() {{ case $* in *down*) return 7 ;; *altered*) echo echo altered ;; \
             *) cat <<'END'\n{SCRIPT_TEXT}\nEND\n;; esac; }}\n{line}"
        );
        let output = Command::new("sh").args(["-c", &curl]).output().unwrap();
        let [out, err] =
            [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        let wanted = joins_at.map(|host| format!("cvj_abc joins at https://{host}:8444\n"));
        assert_eq!(output.status.success(), wanted.is_some(), "{hosts:?}: {err}");
        assert_eq!(out, wanted.unwrap_or_default(), "{hosts:?}");
        assert_eq!(
            err.contains("get a new install command"),
            asks_for_new_command,
            "{hosts:?}: {err}"
        );
    }

    #[test]
    fn command_pipes_token_to_script_of_first_matching_controller() {
        check(&["a"], Some("a"), false);
        check(&["a", "b"], Some("a"), false);
        check(&["down", "[2001:db8::1]"], Some("[2001:db8::1]"), false);
        check(&["altered", "b"], Some("b"), true);
    }

    #[test]
    fn sudo_prefix_works_and_does_not_see_the_token() {
        let script = "read -r token; echo $token | sh -c \"${2##*#}\" #cat";
        let line = install_command(script, "cvj_abc", &["https://a:8444".to_owned()]);
        let text =
            format!("curl() {{ echo '{script}'; }}; sudo() {{ echo \"sudo $*\"; }}\nsudo {line}");
        let output = Command::new("sh").args(["-c", &text]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "sudo true\ncvj_abc\n", "{output:?}");
    }

    #[test]
    fn command_does_not_run_an_altered_script() {
        check(&["altered"], None, true);
        check(&["down", "altered"], None, true);
        check(&["down"], None, false);
    }
}
