//! Shows server settings, and validates topic and group attributes.

use std::collections::BTreeMap;

use raptormq_config::may_reveal_secret;
use raptormq_protocol::collections::CollectTree;

use crate::failure::{Failure, Result};
use crate::session::{Session, line, record};

/// Prints the settings of a name server or a controller, or reports why they could not be read.
pub(crate) fn show(session: &Session<'_>, address: &str, settings: Result<BTreeMap<String, String>>) -> Result<()> {
    let Some(settings) = session.or_default(settings.map(Some)) else { return Ok(()) };
    record!(session, "address": address, "settings": settings);
    line!(session, "============{address}============");
    for (key, value) in settings {
        line!(session, "{key:<50}=  {value}");
    }
    Ok(())
}

/// Masks a value that could reveal a secret.
pub(crate) fn masked<'v>(key: &str, value: &'v str) -> &'v str {
    if may_reveal_secret(key, value) { "******" } else { value }
}

/// Rejects a permission that has unknown bits.
pub(crate) fn perm(perm: i32) -> Result<i32> {
    let wrong =
        || Failure::argument(format!("invalid permission {perm}: expected 0 (none), 2 (write), 4 (read) or 6 (both)"));
    // The lowest bit lets new topics inherit from this one.
    (0..=7).contains(&perm).then_some(perm).ok_or_else(wrong)
}

/// Turns attributes, as exports and people list them, into the changes that a request needs to set them.
pub(crate) fn as_changes(attributes: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let signed = |(key, value): (String, _)| (if key.starts_with(['+', '-']) { key } else { format!("+{key}") }, value);
    attributes.into_iter().map(signed).collect_tree()
}

/// Parses `+key=value,-key`. Java: `common/attribute/AttributeParser.java`.
pub(crate) fn attributes(changes: &str) -> Result<BTreeMap<String, String>> {
    let mut read = BTreeMap::new();
    for change in changes.split(',').filter(|change| !change.is_empty()) {
        let (key, value) = change.split_once('=').unwrap_or((change, ""));
        let sign = if change.contains('=') { '+' } else { '-' };
        if !key.starts_with(sign) {
            return Err(Failure::argument(format!(
                "invalid attribute {change}: use +key=value to set an attribute and -key to remove it"
            )));
        }
        if read.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(Failure::argument(format!("attribute {key} is specified twice")));
        }
    }
    Ok(read)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_set_with_a_plus_and_removed_with_a_minus() {
        let read = attributes("+message.type=FIFO,-queue.type").unwrap();
        let read: Vec<_> = read.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!(read, [("+message.type", "FIFO"), ("-queue.type", "")]);
        for wrong in ["message.type", "message.type=FIFO", "+a=1,+a=2"] {
            assert!(attributes(wrong).is_err(), "{wrong}");
        }
    }
}
