//! Interactive prompts: passwords without echo, and confirmations.

use crate::failure::{Failure, INTERRUPTED};
use crate::output::print::{is_interactive, print_message, sanitize};
use cvlan_core::name::plural;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::signal::unix::{SignalKind, signal};

/// Maximum length of an input line.
const LINE_MAX: u64 = 4096;

/// Disables terminal echo until it is dropped.
struct NoEchoGuard {
    tty: File,
    saved: Termios,
}

/// True while terminal echo is disabled.
static ECHO_DISABLED: AtomicBool = AtomicBool::new(false);

impl NoEchoGuard {
    fn new() -> io::Result<Self> {
        let tty = OpenOptions::new().read(true).write(true).open("/dev/tty")?;
        let saved = tcgetattr(&tty)?;
        let mut no_echo = saved.clone();
        no_echo.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&tty, OptionalActions::Flush, &no_echo)?;
        ECHO_DISABLED.store(true, Relaxed);
        Ok(Self { tty, saved })
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = tcsetattr(&self.tty, OptionalActions::Flush, &self.saved);
        let _ = writeln!(self.tty);
        ECHO_DISABLED.store(false, Relaxed);
    }
}

fn no_terminal() -> Failure {
    Failure::usage("cannot prompt for a password without a terminal")
        .hint("pipe it in with --password-stdin")
}

/// Reads a password from the terminal, regardless of stdin. Ctrl-C restores echo.
pub async fn password(question: &str) -> Result<String, Failure> {
    // Install the handler before disabling echo, or a Ctrl-C in between would leave echo off.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut no_echo = NoEchoGuard::new().map_err(|_| no_terminal())?;
    write!(no_echo.tty, "{question}: ")?;
    no_echo.tty.flush()?;
    let mut reader = BufReader::new(no_echo.tty.try_clone()?.take(LINE_MAX));
    let (tx, rx) = tokio::sync::oneshot::channel();
    // Use a dedicated thread, not the runtime's: a blocked read must not delay process exit.
    std::thread::spawn(move || {
        let mut line = String::new();
        let _ = tx.send(reader.read_line(&mut line).map(|_| line));
    });
    let line = tokio::select! {
        line = rx => line.map_err(|_| no_terminal())??,
        _ = interrupt.recv() => {
            return Err(Failure { exit: INTERRUPTED, ..Failure::new("interrupted", "nothing was changed") });
        }
    };
    drop(no_echo);
    // Once a handler is installed, SIGINT no longer terminates the process, so exit here. A later
    // prompt handles the signal itself.
    tokio::spawn(async move {
        while interrupt.recv().await.is_some() {
            if !ECHO_DISABLED.load(Relaxed) {
                std::process::exit(i32::from(INTERRUPTED));
            }
        }
    });
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Prompts twice for a new password.
pub async fn new_password(user: &str) -> Result<String, Failure> {
    let first = password(&format!("New password for {user} (at least 12 characters)")).await?;
    match password("Repeat the password").await? {
        second if second == first => Ok(first),
        _ => Err(Failure::usage("the passwords do not match; nothing was changed")),
    }
}

/// Reads lines from stdin for --password-stdin, in any editor's encoding. The last line may lack a
/// newline.
pub fn stdin_lines<const N: usize>() -> Result<[String; N], Failure> {
    // Another buffer would drop the lines that a later call reads.
    let mut input = io::stdin().lock().take(LINE_MAX);
    let mut bytes = Vec::new();
    // An interactive user ends the last line but does not close the input.
    while bytes.iter().filter(|byte| **byte == b'\n').count() < N
        && input.read_until(b'\n', &mut bytes)? > 0
    {}
    // In UTF-16 a newline has a second byte.
    if bytes.contains(&0) {
        input.read_to_end(&mut bytes)?;
    }
    let text = cvlan_link::text::decode(&bytes);
    let mut lines = text.lines();
    let mut result = std::array::from_fn(|_| String::new());
    for line in &mut result {
        *line = match lines.next() {
            Some(line) => line.trim_end_matches('\r').to_owned(),
            None => {
                return Err(Failure::usage(format!(
                    "--password-stdin expects {} on stdin, but got fewer",
                    plural(N, "line")
                )));
            }
        };
    }
    Ok(result)
}

/// Rejects a new password from a file with an unknown encoding: typed on a keyboard, it would not
/// match.
pub fn check_encoding(password: &str) -> Result<(), Failure> {
    match password.contains(char::REPLACEMENT_CHARACTER) {
        true => Err(Failure::usage("the new password is not valid UTF-8")
            .hint("save the password file as UTF-8")),
        false => Ok(()),
    }
}

/// Asks for confirmation of an irreversible action. Without a terminal, `--yes` is required.
pub fn confirm(action: &str, yes: bool) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    if !is_interactive() {
        return Err(Failure::usage(format!(
            "{action}: cannot ask for confirmation without a terminal"
        ))
        .hint("add --yes"));
    }
    if ask_yes_no(action)? {
        return Ok(());
    }
    print_message("cancelled");
    Err(Failure::new("declined", "nothing was changed"))
}

/// Asks a yes/no question on the terminal.
pub fn ask_yes_no(action: &str) -> Result<bool, Failure> {
    let mut err = io::stderr();
    write!(err, "{}? [y/N] ", sanitize(action))?;
    err.flush()?;
    let mut line = String::new();
    BufReader::new(io::stdin().lock().take(LINE_MAX)).read_line(&mut line)?;
    Ok(matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
}
