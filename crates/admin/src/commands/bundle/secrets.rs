//! Takes secrets out of settings and logs, ours and Java's. In doubt it takes too much.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use raptormq_config::{may_be_secret, may_reveal_secret, secret_keys};
use serde_json::Value;

const HIDDEN: &str = "(hidden)";

/// In text that nobody has declared, a secret may follow one of these, as it may follow the name of a secret key.
const MARKS: [&str; 8] =
    ["password", "secret", "credential", "token", "signature", "authorization=", "authorization:", "bearer "];

/// The names of the secret keys, in lower case.
static SECRET_KEYS: LazyLock<Vec<String>> = LazyLock::new(|| secret_keys().map(str::to_ascii_lowercase).collect());

/// A shorter value is not searched for: the words that it hid would give it away.
const SEARCHED_BYTES_MIN: usize = 6;

/// The secrets that settings had, longest first: one may be a part of another.
#[derive(Default)]
pub(super) struct Secrets(BTreeSet<(Reverse<usize>, String)>);

impl Secrets {
    /// Hides secret values, and remembers them. That one is empty stays visible.
    pub(super) fn take_from(&mut self, settings: &mut BTreeMap<String, String>) {
        for (key, value) in settings.iter_mut().filter(|(_, value)| !value.is_empty()) {
            if may_reveal_secret(key, value) {
                self.remember(&std::mem::replace(value, HIDDEN.to_owned()));
            } else {
                *value = cut(value);
            }
        }
    }

    /// A log without the remembered values, its lines ended where a secret may begin.
    pub(super) fn hide_in(&self, log: &str) -> String {
        // Lines are cut first: a value may be a mark, as the password "password" is.
        let log: String = log.lines().map(|line| cut(line) + "\n").collect();
        self.0.iter().fold(log, |log, (_, secret)| log.replace(secret, HIDDEN))
    }

    /// A value is a secret, accounts in JSON, or headers as `name:value,name:value`.
    fn remember(&mut self, value: &str) {
        let accounts = serde_json::from_str(value).unwrap_or_default();
        let fields = secret_fields(&accounts).into_iter();
        let headers = value.split(',').filter_map(|header| header.rsplit([':', ' ']).next());
        let all = fields.chain(headers).chain([value]).filter(|secret| secret.len() >= SEARCHED_BYTES_MIN);
        self.0.extend(all.map(|secret| (Reverse(secret.len()), secret.to_owned())));
    }
}

/// The parser bounds the depth.
fn secret_fields(json: &Value) -> Vec<&str> {
    match json {
        Value::Array(items) => items.iter().flat_map(secret_fields).collect(),
        Value::Object(fields) => (fields.iter())
            .flat_map(|(key, field)| match field.as_str() {
                Some(text) if may_be_secret(key) => vec![text],
                _ => secret_fields(field),
            })
            .collect(),
        _ => Vec::new(),
    }
}

fn cut(line: &str) -> String {
    secret_from(line).map_or_else(|| line.to_owned(), |at| format!("{} {HIDDEN}", &line[..at]))
}

/// Where a secret may begin: behind the first mark, or at the user of a URL.
fn secret_from(text: &str) -> Option<usize> {
    let lower = text.to_ascii_lowercase();
    let behind = |mark: &str| lower.find(mark).map(|at| at + mark.len());
    let user = behind("://").filter(|at| text[*at..].contains('@'));
    MARKS.into_iter().chain(SECRET_KEYS.iter().map(String::as_str)).filter_map(behind).chain(user).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_inside_a_declared_secret_is_hidden_in_settings_and_logs() {
        let socks = r#"{"0.0.0.0/0":{"addr":"10.0.0.1:1080","password":"hush-hush"}}"#;
        let mut settings = BTreeMap::from([("socksProxyConfig".to_owned(), socks.to_owned())]);
        let mut secrets = Secrets::default();
        secrets.take_from(&mut settings);
        assert_eq!(settings["socksProxyConfig"], HIDDEN);
        let log = secrets.hide_in("socksProxyConfig=other\nsaid hush-hush");
        assert_eq!(log, "socksProxyConfig (hidden)\nsaid (hidden)\n");
    }
}
