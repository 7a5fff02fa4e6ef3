//! Checks whether a topic exists and suggests a similar name if it does not.

use raptormq_client::Client;

/// Maximum edit distance of a suggestion.
const TYPOS_MAX: usize = 2;

/// The result of looking up a topic name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TopicName {
    /// The topic exists, or the lookup failed.
    Known,
    /// The topic does not exist.
    Unknown {
        /// An existing topic with a similar name.
        nearest: Option<String>,
    },
}

/// Looks up a topic. Errors are ignored, because the operation that uses the topic reports them.
pub(super) async fn look_up(client: &Client, topic: &str) -> TopicName {
    client.admin().topics().await.map_or(TopicName::Known, |known| classify(topic, known))
}

/// Compares a name with the existing ones. It serves for the names of groups and brokers too.
pub(super) fn classify(topic: &str, known: impl IntoIterator<Item = String>) -> TopicName {
    let mut nearest: Option<(usize, String)> = None;
    for name in known {
        let distance = strsim::damerau_levenshtein(topic, &name);
        if distance == 0 {
            return TopicName::Known;
        }
        if distance <= TYPOS_MAX && nearest.as_ref().is_none_or(|(least, _)| distance < *least) {
            nearest = Some((distance, name));
        }
    }
    TopicName::Unknown { nearest: nearest.map(|(_, name)| name) }
}

impl TopicName {
    /// Returns ` (did you mean X?)` if there is a suggestion, or an empty string.
    pub(super) fn guess(&self) -> String {
        match self {
            TopicName::Unknown { nearest: Some(name) } => format!(" (did you mean {name}?)"),
            _ => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_is_distinguished_from_a_new_name() {
        let known = ["TopicTest", "Orders"].map(str::to_owned);
        assert_eq!(classify("TopicTest", known.clone()), TopicName::Known);
        assert_eq!(classify("TopicTset", known.clone()).guess(), " (did you mean TopicTest?)");
        assert_eq!(classify("Payments", known), TopicName::Unknown { nearest: None });
    }
}
