//! Parses flags and environment variables, guarding against common mistakes from compose files,
//! service managers and Windows editors.

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::{ArgMatches, Command, Parser};
use cvlan_base::name::path_mistake;
use std::ffi::OsStr;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// Parses flags and variables. An empty variable counts as unset. Values with a Windows line ending
/// and paths that need shell expansion are rejected, because both would name the wrong directory.
pub fn parse<P: Parser>() -> P {
    parse_with(P::command())
}

/// Like [`parse`], with an adjusted definition of `P`.
pub fn parse_with<P: Parser>(command: Command) -> P {
    let read = |name: &OsStr| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    let mut command = without_empty(command, &read);
    if let Some(program) = std::env::args_os().next() {
        let program = std::path::Path::new(&program).file_name().unwrap_or_default();
        command.set_bin_name(program.to_string_lossy());
    }
    if let Some(fault) = find_line_ending(&command, &read) {
        command.error(ErrorKind::InvalidValue, fault).exit();
    }
    let matches =
        command.try_get_matches_from_mut(std::env::args_os()).unwrap_or_else(|error| error.exit());
    if let Some(fault) = find_invalid_path(&P::command(), &matches) {
        command.error(ErrorKind::InvalidValue, fault).exit();
    }
    P::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// Makes the command ignore empty variables.
fn without_empty(command: Command, read: &dyn Fn(&OsStr) -> Option<String>) -> Command {
    let command = command.mut_args(|arg| {
        let is_empty = arg.get_env().and_then(read).is_some_and(|value| value.trim().is_empty());
        if is_empty { arg.env(Resettable::Reset) } else { arg }
    });
    command.mut_subcommands(|command| without_empty(command, read))
}

/// Returns an error message for the first invalid path setting.
fn find_invalid_path(command: &Command, matches: &ArgMatches) -> Option<String> {
    // Only arguments with a variable are settings. Other paths are typed at a shell.
    let mut settings = command.get_arguments().filter(|arg| arg.get_env().is_some());
    let own = settings.find_map(|arg| {
        let name = arg.get_id().as_str();
        let path = matches.try_get_one::<PathBuf>(name).ok()??;
        let fault = check_path(path, name.ends_with("_dir")).err()?;
        Some(format!("--{} {path:?}: {fault}", arg.get_long().unwrap_or(name)))
    });
    own.or_else(|| {
        let (name, matches) = matches.subcommand()?;
        find_invalid_path(command.find_subcommand(name)?, matches)
    })
}

/// Rejects a path with unexpanded shell syntax, a file where a directory is expected, and vice
/// versa.
pub fn check_path(path: &Path, is_dir: bool) -> Result<(), &'static str> {
    let fault = match path_mistake(&path.to_string_lossy()) {
        Some(fault) if !path.exists() => fault,
        _ if is_dir && path.is_file() => "the path is a file; specify a directory",
        _ if !is_dir && path.is_dir() => "the path is a directory; specify a file",
        _ => return Ok(()),
    };
    Err(fault)
}

/// A list of values separated by commas or spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List<T>(pub Vec<T>);

impl<T> List<T> {
    /// Parses each value with `read`.
    pub fn read<E: Display>(
        text: &str,
        read: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Self, String> {
        let values = text.split(|c: char| c == ',' || c.is_whitespace());
        let values = values.filter(|value| !value.is_empty());
        let read = |value| read(value).map_err(|error| format!("{value:?}: {error}"));
        values.map(read).collect::<Result<_, _>>().map(Self)
    }
}

impl<T: FromStr<Err: Display>> FromStr for List<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::read(text, T::from_str)
    }
}

/// Parses a value after trimming whitespace, such as that after the commas of a list.
pub fn trimmed<T: FromStr>(text: &str) -> Result<T, T::Err> {
    text.trim().parse()
}

/// Returns an error message for the first variable that contains a control character. Secrets are
/// sanitised where they are read.
fn find_line_ending(command: &Command, read: &dyn Fn(&OsStr) -> Option<String>) -> Option<String> {
    let mut variables = command.get_arguments().filter(|arg| !arg.is_hide_env_values_set());
    let own = variables.find_map(|arg| {
        let (name, value) = (arg.get_env()?, read(arg.get_env()?)?);
        value.contains(char::is_control).then(|| {
            let name = name.to_string_lossy();
            format!(
                "{name} is {value:?}, which has a Windows line ending; save its file with Unix \
                 line endings"
            )
        })
    });
    own.or_else(|| command.get_subcommands().find_map(|command| find_line_ending(command, read)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, FromArgMatches};

    #[derive(Parser)]
    struct Cli {
        #[arg(long, env = "CVLAN_TEST_PORT", default_value_t = 7)]
        port: u16,
        #[arg(long, env = "CVLAN_TEST_TOKEN", hide_env_values = true)]
        token: Option<String>,
        #[arg(long, env = "CVLAN_TEST_DIR", default_value = "/")]
        state_dir: PathBuf,
        #[arg(long)]
        file: Option<PathBuf>,
    }

    #[test]
    fn path_that_needs_shell_expansion_is_rejected() {
        let fault = |flags: &[&str]| {
            let matches = Cli::command().get_matches_from([&["x"], flags].concat());
            find_invalid_path(&Cli::command(), &matches).unwrap_or_default()
        };
        assert_eq!(fault(&[]), "");
        assert_eq!(fault(&["--state-dir", "/nowhere", "--file", "~"]), "");
        let message = fault(&["--state-dir", "~/cvlan"]);
        assert!(
            message.starts_with("--state-dir \"~/cvlan\": the path begins with ~"),
            "{message}"
        );
        assert!(fault(&["--state-dir", "/proc/self/status"]).contains("specify a directory"));
    }

    #[test]
    fn list_is_separated_by_commas_or_spaces() {
        for text in ["1,2", "1, 2", " 1 2,", "1\n2"] {
            assert_eq!(text.parse(), Ok(List(vec![1u8, 2])), "{text:?}");
        }
        let refused = "1, x".parse::<List<u8>>().unwrap_err();
        assert!(refused.starts_with("\"x\": "), "{refused}");
    }

    #[test]
    fn empty_variable_counts_as_unset() {
        for (value, env) in [("", None), (" \n", None), ("9", Some("CVLAN_TEST_PORT"))] {
            let command = without_empty(Cli::command(), &|_| Some(value.to_owned()));
            let port = command.get_arguments().find(|arg| arg.get_id() == "port").unwrap();
            assert_eq!(port.get_env(), env.map(OsStr::new), "{value:?}");
            let cli = Cli::from_arg_matches(&command.get_matches_from(["x"])).unwrap();
            assert_eq!((cli.port, cli.token), (7, None));
        }
    }

    #[test]
    fn windows_line_ending_is_reported() {
        let fault = |value: &str| find_line_ending(&Cli::command(), &|_| Some(value.to_owned()));
        assert_eq!(fault("/run/x"), None);
        assert!(fault("/run/x\r").unwrap().starts_with("CVLAN_TEST_PORT is \"/run/x\\r\""));
    }
}
