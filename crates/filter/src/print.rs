//! Prints expressions as RocketMQ does in its error messages.

use std::fmt::{self, Write};

use raptormq_protocol::hash::java_hash;
use raptormq_protocol::json;

use super::node::{Anchor, Comparison, Constant, InList, Node};

/// The maximum length of the output, in characters. Anything longer would not be displayed.
const CHARACTERS_MAX: usize = 4096;

/// A node, and the names that it refers to.
pub(super) struct Printed<'n> {
    pub(super) node: &'n Node,
    pub(super) names: &'n [Box<str>],
}

impl fmt::Display for Printed<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut limited = Limited { out, left: CHARACTERS_MAX };
        // Reaching the limit is signaled as an error.
        let _truncated = self.print(self.node, &mut limited);
        Ok(())
    }
}

/// A writer that stops at a limit. An operand of BETWEEN is printed twice, so a short expression can produce
/// exponentially long output.
struct Limited<'o, 'f> {
    out: &'o mut fmt::Formatter<'f>,
    left: usize,
}

impl Write for Limited<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            self.left = self.left.checked_sub(1).ok_or(fmt::Error)?;
            self.out.write_char(character)?;
        }
        Ok(())
    }
}

impl Printed<'_> {
    /// Formats a constant.
    pub(super) fn constant(constant: &Constant) -> String {
        match constant {
            Constant::Null => "NULL".to_owned(),
            Constant::Bool(value) => value.to_string().to_uppercase(),
            Constant::Int(value) => value.to_string(),
            Constant::Long(value) => value.to_string(),
            // Java formats a double the same way in an expression as in JSON.
            Constant::Double(value) => json::to_vec(value)
                .map_or_else(|_| value.to_string(), |printed| String::from_utf8_lossy(&printed).into_owned()),
            Constant::Text(text) => format!("'{}'", text.replace('\'', "''")),
        }
    }

    fn name(&self, index: usize) -> &str {
        self.names.get(index).map_or("", |name| name)
    }

    fn print(&self, node: &Node, out: &mut Limited<'_, '_>) -> fmt::Result {
        match node {
            Node::Constant(constant) => out.write_str(&Self::constant(constant)),
            Node::Property(index) | Node::Cast(index) => out.write_str(self.name(*index)),
            Node::Negate(node) => self.prefixed("-", node, out),
            Node::Not(node) => self.prefixed("NOT", node, out),
            Node::And(nodes) => self.joined("&&", nodes, out),
            Node::Or(nodes) => self.joined("||", nodes, out),
            Node::Compare(by, operands) => self.compared(*by, [&operands[0], &operands[1]], out),
            Node::Between(is_negated, operands) => {
                let [value, low, high] = &**operands;
                let (low_by, between, high_by) = match is_negated {
                    true => (Comparison::Less, " || ", Comparison::Greater),
                    false => (Comparison::GreaterEqual, " && ", Comparison::LessEqual),
                };
                out.write_char('(')?;
                self.compared(low_by, [value, low], out)?;
                out.write_str(between)?;
                self.compared(high_by, [value, high], out)?;
                out.write_char(')')
            }
            Node::In(list) => {
                let symbol = if list.is_negated { " NOT IN ( " } else { " IN ( " };
                out.write_str(self.name(list.property))?;
                out.write_str(symbol)?;
                for (index, text) in in_java_order(list).into_iter().enumerate() {
                    out.write_str(if index == 0 { "" } else { ", " })?;
                    out.write_str(text)?;
                }
                out.write_str(" )")
            }
            Node::Search(search) => {
                let symbol = match (search.anchor, search.is_negated) {
                    (Anchor::Anywhere | Anchor::AnywhereInAnyCase, false) => "CONTAINS",
                    (Anchor::Anywhere | Anchor::AnywhereInAnyCase, true) => "NOT CONTAINS",
                    (Anchor::Start, false) => "STARTSWITH",
                    (Anchor::Start, true) => "NOT STARTSWITH",
                    (Anchor::End, false) => "ENDSWITH",
                    (Anchor::End, true) => "NOT ENDSWITH",
                    (Anchor::Whole | Anchor::WholeInAnyCase | Anchor::Word, false) => "LIKE",
                    (Anchor::Whole | Anchor::WholeInAnyCase | Anchor::Word, true) => "NOT LIKE",
                };
                self.prefixed(symbol, &search.within, out)
            }
        }
    }

    fn prefixed(&self, symbol: &str, node: &Node, out: &mut Limited<'_, '_>) -> fmt::Result {
        out.write_char('(')?;
        out.write_str(symbol)?;
        out.write_char(' ')?;
        self.print(node, out)?;
        out.write_char(')')
    }

    fn compared(&self, by: Comparison, operands: [&Node; 2], out: &mut Limited<'_, '_>) -> fmt::Result {
        out.write_char('(')?;
        self.print(operands[0], out)?;
        out.write_str(match by {
            Comparison::Equal => " == ",
            Comparison::Greater => " > ",
            Comparison::GreaterEqual => " >= ",
            Comparison::Less => " < ",
            Comparison::LessEqual => " <= ",
        })?;
        self.print(operands[1], out)?;
        out.write_char(')')
    }

    /// `((a && b) && c)`: in pairs from the left.
    fn joined(&self, symbol: &str, nodes: &[Node], out: &mut Limited<'_, '_>) -> fmt::Result {
        for _ in 1..nodes.len() {
            out.write_char('(')?;
        }
        for (index, node) in nodes.iter().enumerate() {
            if index > 0 {
                out.write_char(' ')?;
                out.write_str(symbol)?;
                out.write_char(' ')?;
            }
            self.print(node, out)?;
            if index > 0 {
                out.write_char(')')?;
            }
        }
        Ok(())
    }
}

/// Java keeps up to four strings in source order, and more in a `HashSet`, which reorders them.
fn in_java_order(list: &InList) -> Vec<&str> {
    let mut texts: Vec<&str> = list.listed.iter().map(|text| &**text).collect();
    if texts.len() < 5 {
        return texts;
    }
    let slots = (texts.len() * 4 / 3 + 1).max(16).next_power_of_two();
    let slot = |text: &str| {
        let hash = java_hash(text) as u32;
        (hash ^ hash >> 16) as usize & (slots - 1)
    };
    texts.sort_by_cached_key(|text| slot(text));
    let mut seen = std::collections::HashSet::new();
    texts.retain(|text| seen.insert(*text));
    texts
}
