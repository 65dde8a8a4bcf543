//! Formats an error and its causes on one line.

use std::error::Error;

/// Formats an error with its causes, omitting any cause that the text already contains.
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let (mut said, mut at) = (error.to_string(), error.source());
    while let Some(cause) = at {
        let text = cause.to_string();
        if !said.contains(&text) {
            said = format!("{said}: {text}");
        }
        at = cause.source();
    }
    said
}

/// Formats an HTTP request error without its URL, which may contain a password.
pub fn request_causes(error: reqwest::Error) -> String {
    with_causes(&error.without_url())
}
