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
    loop {
        eprint!("{question} {} ", if default { "[Y/n]" } else { "[y/N]" });
        if let Some(answer) = read_answer(io::stdin().lock(), default)? {
            return Ok(answer);
        }
    }
}

/// Enter chooses the default. The end of the input declines. `None` for anything but yes or no.
fn read_answer(mut input: impl BufRead, default: bool) -> io::Result<Option<bool>> {
    let mut line = String::new();
    let length = input.read_line(&mut line)?;
    Ok(match line.trim().to_lowercase().as_str() {
        "" => Some(default && length > 0),
        "y" | "yes" => Some(true),
        "n" | "no" => Some(false),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enter_chooses_the_default_and_the_end_of_input_declines() {
        for (input, default, wanted) in [
            ("\n", true, Some(true)),
            ("\n", false, Some(false)),
            ("Yes\n", false, Some(true)),
            ("n\n", true, Some(false)),
            ("yse\n", false, None),
            ("", true, Some(false)),
        ] {
            assert_eq!(read_answer(input.as_bytes(), default).unwrap(), wanted, "{input:?}");
        }
    }
}
