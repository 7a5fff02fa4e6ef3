//! Evaluates the recorded filters of a group as its consumers would: tags are compared as text, not by their hash.

use raptormq_protocol::heartbeat::{EXPRESSION_SQL92, EXPRESSION_TAG, SUBSCRIBE_ALL, subscribed_tags};
use raptormq_protocol::message::properties::{Properties, name};

use crate::consume::filter::sql::Expression;
use crate::metadata::history::Filter;

/// Which of several filters accept a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Match {
    All,
    Some,
    None,
    /// There is no filter, or one that cannot be evaluated.
    Unknown,
}

pub(crate) fn matches(filters: &[&Filter], properties: Properties<'_>) -> Match {
    let results: Option<Vec<bool>> = filters.iter().map(|filter| accepts(filter, properties)).collect();
    match results.map(|results| (results.contains(&true), results.contains(&false))) {
        Some((true, false)) => Match::All,
        Some((true, true)) => Match::Some,
        Some((false, true)) => Match::None,
        Some((false, false)) | None => Match::Unknown,
    }
}

fn accepts(filter: &Filter, properties: Properties<'_>) -> Option<bool> {
    match filter.kind.as_str() {
        EXPRESSION_TAG if filter.expression == SUBSCRIBE_ALL => Some(true),
        EXPRESSION_TAG => {
            let mut tags = subscribed_tags(&filter.expression);
            Some(properties.get(name::TAGS).is_some_and(|own| tags.any(|tag| tag == own)))
        }
        EXPRESSION_SQL92 => Some(Expression::parse(&filter.expression).ok()?.matches(properties)),
        _ => None,
    }
}
