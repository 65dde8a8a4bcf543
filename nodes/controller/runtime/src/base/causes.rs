//! Formats an error and its causes on one line.

use std::error::Error;

/// Formats an error with its causes, omitting any cause that the text already contains.
pub fn with_causes(error: &(dyn Error + 'static)) -> String {
    let (mut message, mut source) = (error.to_string(), error.source());
    while let Some(cause) = source {
        let text = cause.to_string();
        if !message.contains(&text) {
            message = format!("{message}: {text}");
        }
        source = cause.source();
    }
    message
}

/// Formats an HTTP request error without its URL, which may contain a password.
pub fn request_causes(error: reqwest::Error) -> String {
    with_causes(&error.without_url())
}
