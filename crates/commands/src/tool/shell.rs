//! Quoting for the shell commands that tools suggest to the user.

use std::fmt::Display;

/// Quotes text as one shell argument.
pub(super) fn quoted(text: impl Display) -> String {
    let text = text.to_string();
    let is_plain = !text.is_empty() && text.chars().all(|letter| letter.is_alphanumeric() || "/._-:".contains(letter));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
