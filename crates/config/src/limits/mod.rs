//! Replaces valid values that a server cannot use, and records each replacement for the operator.
//!
//! A key's range says which values are valid. Its [`Limit`] says which valid values take effect as written. Both are
//! part of the key's declaration. Limits that depend on another key are in [`dependent`]. The settings hold the
//! effective value, so `-p` and `getBrokerConfig` show that value, and the code that reads a key does not clamp it.

pub(crate) mod dependent;
#[cfg(test)]
mod tests;

use std::fmt;

use crate::Properties;
use crate::key::AnyFamily;

/// The values of a key that take effect as written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// A smaller number is raised to this one.
    AtLeast(u64),
    /// A larger number is lowered to this one.
    AtMost(u64),
    /// A number outside these bounds becomes the nearer bound.
    Between(u64, u64),
    /// A number outside these bounds becomes the upper bound.
    BetweenOrMax(u64, u64),
    /// A number is rounded down to one of these ascending steps, or raised to the first step.
    Steps(&'static [u64]),
    /// A number is rounded up to a multiple of this one.
    MultipleOf(u64),
    /// Any other word becomes the first of these words. Case is ignored.
    Words(&'static [&'static str]),
    /// A shorter text becomes empty.
    LengthAtLeast(usize),
}

impl Limit {
    /// The value that applies when a key is set to `written`.
    fn effective(self, written: &str) -> String {
        let number = written.parse::<u64>().unwrap_or_default();
        match self {
            Limit::AtLeast(min) => number.max(min).to_string(),
            Limit::AtMost(max) => number.min(max).to_string(),
            Limit::Between(min, max) => number.clamp(min, max).to_string(),
            Limit::BetweenOrMax(min, max) if !(min..=max).contains(&number) => max.to_string(),
            Limit::Steps(steps) => steps.iter().rfind(|step| **step <= number).unwrap_or(&steps[0]).to_string(),
            Limit::MultipleOf(factor) => number.checked_next_multiple_of(factor).unwrap_or(number).to_string(),
            Limit::Words(words) if !words.iter().any(|word| word.eq_ignore_ascii_case(written.trim())) => {
                words[0].to_owned()
            }
            Limit::LengthAtLeast(min) if written.len() < min => String::new(),
            Limit::BetweenOrMax(..) | Limit::Words(_) | Limit::LengthAtLeast(_) => written.to_owned(),
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Limit::AtLeast(min) => write!(out, "at least {min}"),
            Limit::AtMost(max) => write!(out, "at most {max}"),
            Limit::Between(min, max) if min == max => write!(out, "{min}"),
            Limit::Between(min, max) | Limit::BetweenOrMax(min, max) => write!(out, "{min} to {max}"),
            Limit::Steps(steps) => {
                let steps: Vec<String> = steps.iter().map(u64::to_string).collect();
                write!(out, "one of {}", steps.join(", "))
            }
            Limit::MultipleOf(factor) => write!(out, "a multiple of {factor}"),
            Limit::Words(words) => write!(out, "one of {}", words.join(", ")),
            Limit::LengthAtLeast(min) => write!(out, "at least {min} characters"),
        }
    }
}

/// A limit of one key.
pub(crate) struct Rule {
    pub(crate) key: &'static str,
    limit: Limit,
    /// Why the limit applies, if it depends on another key.
    cause: Option<&'static str>,
}

/// A value that was replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Adjustment {
    pub(crate) key: &'static str,
    written: String,
    effective: String,
    expected: String,
}

impl fmt::Display for Adjustment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Adjustment { key, written, effective, expected } = self;
        let effective = if effective.is_empty() { "empty" } else { effective.as_str() };
        write!(out, "{key}={written} is read as {effective}; expected {expected}")
    }
}

/// The replaced values of a server, with at most one entry for each key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Adjustments(pub(crate) Vec<Adjustment>);

impl Adjustments {
    /// Applies the limits that the keys are declared with.
    pub(crate) fn apply_declared(families: &mut [&mut dyn AnyFamily]) -> Adjustments {
        let mut adjustments = Adjustments::default();
        for family in families.iter_mut() {
            for &(key, limit) in family.limits() {
                adjustments.apply(&mut **family, &Rule { key, limit, cause: None });
            }
        }
        adjustments
    }

    /// Applies a rule, if `family` has its key.
    pub(crate) fn apply(&mut self, family: &mut dyn AnyFamily, rule: &Rule) {
        let Some(mut written) = family.text_of(rule.key) else { return };
        let effective = rule.limit.effective(&written);
        if effective == written || family.set_text(rule.key, &effective).is_err() {
            return;
        }

        if let Some(earlier) = self.0.iter().position(|adjustment| adjustment.key == rule.key) {
            written = self.0.remove(earlier).written;
        }
        let expected = match rule.cause {
            Some(cause) => format!("{}, {cause}", rule.limit),
            None => rule.limit.to_string(),
        };
        self.0.push(Adjustment { key: rule.key, written, effective, expected });
    }

    /// Restores the written values, because a limit may have changed together with the key that it depends on.
    pub(crate) fn undo(self, families: &mut [&mut dyn AnyFamily]) {
        for Adjustment { key, written, effective, .. } in self.0 {
            for family in families.iter_mut() {
                if family.text_of(key).as_ref() == Some(&effective) {
                    // Only a program that assigns the field can have written an invalid value, which stays replaced.
                    let _ = family.set_text(key, &written);
                }
            }
        }
    }
}

/// Applies the declared limits, and those `rules` whose keys are in `file`. Returns one line for each replaced value.
pub(crate) fn apply_to_file(families: &mut [&mut dyn AnyFamily], rules: &[Rule], file: &Properties) -> String {
    let mut adjustments = Adjustments::apply_declared(families);
    for rule in rules.iter().filter(|rule| file.get(rule.key).is_some()) {
        for family in families.iter_mut() {
            adjustments.apply(&mut **family, rule);
        }
    }

    let mut lines = Vec::new();
    for adjustment in &adjustments.0 {
        if let Some(entry) = file.entries.iter().find(|entry| entry.key == adjustment.key) {
            lines.push(format!("{}: {adjustment}", file.origin(entry)));
        }
    }
    lines.join("\n")
}
