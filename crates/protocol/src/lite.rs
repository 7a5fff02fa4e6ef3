//! Names of lite topics. The lite topic `name` of the topic `parent` is queue 0 of the LMQ `%LMQ%$parent$name`.

/// What the LMQ of every lite topic begins with.
pub const QUEUE_PREFIX: &str = "%LMQ%$";
/// The longest name of a lite topic.
pub const NAME_BYTES_MAX: usize = 64;

/// A table, because every send checks a name.
static IS_NAME_BYTE: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0u8);
    while byte.is_ascii() {
        table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        byte += 1;
    }
    table
};

/// Whether the name has 1 to [`NAME_BYTES_MAX`] letters, digits, `-` and `_`.
#[inline]
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| IS_NAME_BYTE[usize::from(byte)])
}

/// The name of a lite topic's LMQ.
pub fn queue_name(parent: &str, name: &str) -> String {
    [QUEUE_PREFIX, parent, "$", name].concat()
}

/// The parent and the name of the lite topic that an LMQ stores; `None` for any other topic.
#[inline]
pub fn split_queue_name(queue_name: &str) -> Option<(&str, &str)> {
    let (parent, name) = queue_name.strip_prefix(QUEUE_PREFIX)?.split_once('$')?;
    (!parent.is_empty() && !name.is_empty() && !name.contains('$')).then_some((parent, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_be_paths_or_lists() {
        assert!(is_valid_name("Session-4_2") && is_valid_name(&"x".repeat(64)));
        for name in ["", ".", "../a", "a/b", "a$b", "a,b", "a@b", "a b", "%", "订单", &"x".repeat(65)] {
            assert!(!is_valid_name(name), "{name}");
        }
    }

    #[test]
    fn a_queue_name_holds_parent_and_name() {
        assert_eq!(queue_name("Chat", "a"), "%LMQ%$Chat$a");
        assert_eq!(split_queue_name("%LMQ%$Chat$a"), Some(("Chat", "a")));
        for other in ["Chat", "%LMQ%a", "%LMQ%$Chat", "%LMQ%$$a", "%LMQ%$Chat$", "%LMQ%$Chat$a$b"] {
            assert_eq!(split_queue_name(other), None, "{other}");
        }
    }
}
