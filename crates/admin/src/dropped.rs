//! The parts of a command line that RocketMQ's parser drops without a word.

use std::fmt;

use crate::commons_cli::{self, Known};

/// The long names of the options whose value can be a secret. A stray word after such a value may be its second half.
const SECRET_OPTIONS: [&str; 3] = ["password", "secretKey", "value"];
/// What web pages and word processors make of an option's hyphen.
const TYPOGRAPHIC_DASHES: [char; 3] = ['\u{2013}', '\u{2014}', '\u{ff0d}'];

/// A part of a command line that has no effect.
#[derive(Debug)]
pub(crate) enum Dropped {
    /// A word that is neither an option nor an option's value.
    Stray { word: String, previous: Option<Known> },
    /// An option that is given again, with another value.
    Repetition(Known),
}

/// Returns a warning for each part of a command line that [`commons_cli::read`] drops.
pub fn dropped_word_warnings(known: &[Known], words: &[String]) -> Vec<String> {
    let Ok((_, dropped)) = commons_cli::read_all(known, words) else { return Vec::new() };
    dropped.iter().map(Dropped::warning).collect()
}

impl Dropped {
    /// Returns `None` for a word that adds nothing: an empty variable of a script, or `true` after a flag.
    pub(crate) fn stray(word: &str, previous: Option<&Known>) -> Option<Dropped> {
        let word = word.trim();
        let follows_flag = previous.is_some_and(|option| !option.takes_value);
        if word.is_empty() || (follows_flag && word.eq_ignore_ascii_case("true")) {
            return None;
        }
        Some(Dropped::Stray { word: word.to_owned(), previous: previous.cloned() })
    }

    /// The text for a command that continues.
    pub(crate) fn warning(&self) -> String {
        match self {
            Dropped::Stray { .. } => format!("{self} is ignored"),
            Dropped::Repetition(_) => format!("{self}; only the first value is used"),
        }
    }

    /// The error of a command that changes something. Returns `None` if the command may still do what was meant.
    pub(crate) fn error(&self) -> Option<String> {
        // Wrapper scripts append their defaults, and rely on the first value of a repeated option being used.
        let Dropped::Stray { word, previous } = self else { return None };

        let remedy = match previous {
            _ if word.starts_with(TYPOGRAPHIC_DASHES) => "begin an option with a plain hyphen (-)",
            None if word.starts_with('-') => "options have no effect after --",
            None => return None,
            // The name servers of a list all lead to the same cluster.
            Some(option) if option.short == "n" => return None,
            Some(option) if option.takes_value => "quote a value that has spaces, and write a list without spaces",
            Some(_) => "that option takes no value, so omit the option to turn it off",
        };
        Some(format!("{self}; {remedy}"))
    }
}

impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Dropped::Repetition(option) => write!(f, "{} is given with different values", option.dashed()),
            Dropped::Stray { word, previous: None } => write!(f, "unexpected word {}", without_value(word)),
            Dropped::Stray { previous: Some(option), .. } if SECRET_OPTIONS.contains(&option.long.as_str()) => {
                write!(f, "unexpected word after {}", option.dashed())
            }
            Dropped::Stray { word, previous: Some(option) } => {
                write!(f, "unexpected word {} after {}", without_value(word), option.dashed())
            }
        }
    }
}

/// Quotes a word. The value of a `key=value` is left out, because it may be a secret.
fn without_value(word: &str) -> String {
    match word.split_once('=') {
        Some((key, _)) => format!("'{key}=...'"),
        None => format!("'{word}'"),
    }
}
