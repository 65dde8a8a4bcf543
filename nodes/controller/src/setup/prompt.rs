//! The messages of `setup`, and the questions that it asks on a terminal.

use std::io::{self, BufRead, IsTerminal};

/// Like `eprintln!`, but ignores errors. A closed pipe, as after `| head`, must not interrupt the setup.
macro_rules! report {
    ($($arguments:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stderr(), $($arguments)*);
    }};
}
pub(super) use report;

/// Returns true if a user can see and answer a question.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks a yes-or-no question.
pub fn ask(question: &str, default: bool) -> io::Result<bool> {
    eprint!("{question} {} ", if default { "[Y/n]" } else { "[y/N]" });
    is_accepted(io::stdin().lock(), default)
}

/// Enter chooses the default. The end of the input declines.
fn is_accepted(mut input: impl BufRead, default: bool) -> io::Result<bool> {
    let mut line = String::new();
    let length = input.read_line(&mut line)?;
    Ok(match line.trim().to_lowercase().as_str() {
        "" => default && length > 0,
        answer => matches!(answer, "y" | "yes"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enter_chooses_the_default_and_the_end_of_input_declines() {
        for (input, default, wanted) in [
            ("\n", true, true),
            ("\n", false, false),
            ("Yes\n", false, true),
            ("n\n", true, false),
            ("later\n", true, false),
            ("", true, false),
        ] {
            assert_eq!(is_accepted(input.as_bytes(), default).unwrap(), wanted, "{input:?}");
        }
    }
}
