//! Splits a shell script into commands and expands their variables, without running anything.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// Stands in a word for text that only running the script would produce. No argument of a process has this character.
pub(super) const UNKNOWN: char = '\0';

/// The total length of all expansions in a script. A variable that doubles itself would otherwise fill the memory.
const EXPANDED_BYTES_MAX: usize = 4 << 20;

/// A simple command.
pub(super) struct Command {
    /// The number of the command's first line.
    pub(super) line: usize,
    /// The expanded words, without quotes. `$@` is kept as it is.
    pub(super) words: Vec<String>,
    /// Whether the command follows `&&`, `||` or `|`.
    pub(super) follows_operator: bool,
}

/// Reads one command at a time, so that the caller can assign variables in between.
pub(super) struct Reader<'a> {
    rest: Peekable<Chars<'a>>,
    line: usize,
    directory: String,
    expanded_bytes: usize,
    /// The variables of the script. Any other variable comes from the environment.
    pub(super) variables: BTreeMap<String, String>,
}

impl<'a> Reader<'a> {
    /// A reader of the `text` of a script in `directory`.
    pub(super) fn new(text: &'a str, directory: String) -> Reader<'a> {
        Reader { rest: text.chars().peekable(), line: 1, directory, expanded_bytes: 0, variables: BTreeMap::new() }
    }

    pub(super) fn next_command(&mut self) -> Option<Command> {
        let mut command = Command { line: self.line, words: Vec::new(), follows_operator: false };
        while let Some(&next) = self.rest.peek() {
            if is_separator(next) && !command.words.is_empty() {
                break;
            }

            if next == '#' {
                while self.rest.next_if(|character| *character != '\n').is_some() {}
            } else if is_separator(next) || next.is_whitespace() {
                self.advance();
                command.follows_operator |= next == '|' || (next == '&' && self.rest.peek() == Some(&'&'));
            } else {
                if command.words.is_empty() {
                    command.line = self.line;
                }
                let word = self.word();
                if !word.is_empty() {
                    command.words.push(word);
                }
            }
        }
        (!command.words.is_empty()).then_some(command)
    }

    fn advance(&mut self) -> Option<char> {
        let character = self.rest.next()?;
        self.line += usize::from(character == '\n');
        Some(character)
    }

    fn word(&mut self) -> String {
        let mut word = String::new();
        let mut is_quoted = false;
        while let Some(&next) = self.rest.peek() {
            if !is_quoted && (is_separator(next) || next.is_whitespace()) {
                break;
            }

            self.advance();
            match next {
                '"' => is_quoted = !is_quoted,
                '\'' if !is_quoted => word.push_str(&self.enclosed('\'', '\'')),
                '\\' => match self.advance() {
                    Some('\n') | None => {}
                    Some(plain) if is_quoted && !"\"\\$`".contains(plain) => word.extend(['\\', plain]),
                    Some(escaped) => word.push(escaped),
                },
                '`' => word.push_str(&self.command_output('`', '`')),
                '$' => word.push_str(&self.expansion()),
                '~' if !is_quoted && word.strip_suffix('=').is_some_and(is_name) => word.push_str(&self.value("HOME")),
                // `NAME+=TEXT` is read as `NAME=${NAME}TEXT`.
                '=' if !is_quoted && word.strip_suffix('+').is_some_and(is_name) => {
                    word.pop();
                    let previous = self.value(&format!("{word}:-"));
                    word = format!("{word}={previous}");
                }
                plain => word.push(plain),
            }
        }
        word
    }

    /// Reads up to the `close` that matches an `open` which has just been read.
    fn enclosed(&mut self, open: char, close: char) -> String {
        let mut text = String::new();
        let mut depth = 1;
        while let Some(character) = self.advance() {
            if character == close {
                depth -= 1;
            } else if character == open {
                depth += 1;
            }
            if depth == 0 {
                break;
            }
            text.push(character);
        }
        text
    }

    /// Reads a command substitution. Only the usual command for the script's own directory has a known output.
    fn command_output(&mut self, open: char, close: char) -> String {
        match self.enclosed(open, close).trim() {
            "dirname $0" | "dirname \"$0\"" => self.directory.clone(),
            _ => UNKNOWN.into(),
        }
    }

    /// Reads what follows a `$`.
    fn expansion(&mut self) -> String {
        if self.rest.next_if_eq(&'(').is_some() {
            return self.command_output('(', ')');
        }
        if self.rest.next_if_eq(&'@').is_some() {
            return "$@".to_owned();
        }
        if self.rest.next_if_eq(&'{').is_some() {
            let expression = self.enclosed('{', '}');
            return self.value(&expression);
        }

        let mut name = String::new();
        while let Some(character) = self.rest.next_if(|next| next.is_ascii_alphanumeric() || *next == '_') {
            name.push(character);
        }
        self.value(&name)
    }

    /// The value of `NAME` or `NAME:-DEFAULT`.
    fn value(&mut self, expression: &str) -> String {
        let (name, default) = match expression.split_once(":-") {
            Some((name, default)) => (name, Some(default)),
            None => (expression, None),
        };
        if !is_name(name) || self.expanded_bytes > EXPANDED_BYTES_MAX {
            return UNKNOWN.into();
        }

        let assigned = self.variables.get(name).cloned().or_else(|| std::env::var(name).ok());
        let value = match (assigned, default) {
            (Some(value), _) if !value.is_empty() || default.is_none() => value,
            (_, Some(default)) if !default.contains(['$', '`']) => default.replace('"', ""),
            _ => UNKNOWN.into(),
        };
        self.expanded_bytes += value.len();
        value
    }
}

fn is_separator(character: char) -> bool {
    matches!(character, '\n' | ';' | '&' | '|' | '(' | ')')
}

/// Whether a text is the name of a variable.
pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|character| character.is_ascii_alphanumeric() || character == '_')
}
