//! The expression tree and its builder, which rejects the same operands as RocketMQ. Java: `filter/expression/*.java`.

use std::cmp::Ordering;

use super::error::ParseError;
use super::print::Printed;
use super::value::Value;

/// A node of the expression tree.
#[derive(Debug)]
pub(super) enum Node {
    Constant(Constant),
    /// A property, by its index in the expression's names.
    Property(usize),
    Negate(Box<Node>),
    Not(Box<Node>),
    /// A property used as a condition: false, because properties are strings, or null if it is missing.
    Cast(usize),
    /// Evaluated in order until one is false.
    And(Vec<Node>),
    /// Evaluated in order until one is true.
    Or(Vec<Node>),
    Compare(Comparison, Box<[Node; 2]>),
    /// The value and its lower and upper bounds. The flag is `true` for NOT BETWEEN.
    Between(bool, Box<[Node; 3]>),
    In(Box<InList>),
    Search(Box<Search>),
}

/// A literal value.
#[derive(Debug)]
pub(super) enum Constant {
    Null,
    Bool(bool),
    Int(i32),
    Long(i64),
    Double(f64),
    Text(Box<str>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    Greater,
    GreaterEqual,
    Less,
    LessEqual,
}

impl Comparison {
    pub(super) fn holds(self, order: Ordering) -> bool {
        match self {
            Comparison::Equal => order.is_eq(),
            Comparison::Greater => order.is_gt(),
            Comparison::GreaterEqual => order.is_ge(),
            Comparison::Less => order.is_lt(),
            Comparison::LessEqual => order.is_le(),
        }
    }
}

/// Whether a property equals one of several strings.
#[derive(Debug)]
pub(super) struct InList {
    pub(super) property: usize,
    pub(super) is_negated: bool,
    /// In source order.
    pub(super) listed: Box<[Box<str>]>,
    /// Indexes into `listed`, sorted by value.
    sorted: Box<[u32]>,
}

impl InList {
    pub(super) fn has(&self, text: &str) -> bool {
        self.sorted.binary_search_by(|index| (*self.listed[*index as usize]).cmp(text)).is_ok()
    }
}

/// Whether a string contains, starts with or ends with another.
#[derive(Debug)]
pub(super) struct Search {
    pub(super) anchor: Anchor,
    pub(super) is_negated: bool,
    pub(super) within: Node,
    pub(super) text: Box<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anchor {
    Anywhere,
    Start,
    End,
    /// The whole string. Only searches use it.
    Whole,
    /// One of the string's space-separated words. Only searches use it.
    Word,
    /// Like `Anywhere` and `Whole`, ignoring case. Only searches use them.
    AnywhereInAnyCase,
    WholeInAnyCase,
}

impl Constant {
    pub(super) fn value(&self) -> Value<'_> {
        match self {
            Constant::Null => Value::Null,
            Constant::Bool(value) => Value::Bool(*value),
            Constant::Int(value) => Value::Int(*value),
            Constant::Long(value) => Value::Long(*value),
            Constant::Double(value) => Value::Double(*value),
            Constant::Text(value) => Value::Text(value),
        }
    }

    /// Parses an integer with an optional `L` suffix.
    pub(super) fn decimal(text: &str) -> Result<Constant, ParseError> {
        let digits = text.trim_end_matches(['l', 'L']);
        let value: i64 = digits.parse().map_err(|_| ParseError::number(digits))?;
        Ok(i32::try_from(value).map_or(Constant::Long(value), Constant::Int))
    }

    /// Parses a number with a decimal point or an exponent. Zero is rejected, like any value that is too small.
    pub(super) fn float(text: &str) -> Result<Constant, ParseError> {
        // Rust parses every form that the grammar allows. Overflow yields infinity.
        let value: f64 = text.parse().unwrap_or(f64::INFINITY);
        if value > f64::MAX {
            return Err(ParseError::operands(&format!("{text} is greater than 1.7976931348623157E308")));
        }
        if value <= 0.0 {
            return Err(ParseError::operands(&format!("{text} is less than 4.9E-324")));
        }
        Ok(Constant::Double(value))
    }

    /// Unquotes a string literal, in which `''` stands for one quote.
    pub(super) fn text(quoted: &str) -> Box<str> {
        let inner = quoted.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or_default();
        inner.replace("''", "'").into()
    }
}

/// Builds nodes. It has the property names so that errors can print them.
pub(super) struct NodeBuilder<'n> {
    pub(super) names: &'n [Box<str>],
}

impl NodeBuilder<'_> {
    fn print(&self, node: &Node) -> String {
        Printed { node, names: self.names }.to_string()
    }

    /// The node as a condition.
    pub(super) fn condition(&self, node: Node) -> Result<Node, ParseError> {
        match node {
            Node::Property(name) => Ok(Node::Cast(name)),
            node if is_condition(&node) => Ok(node),
            node => Err(ParseError::not_boolean(&self.print(&node))),
        }
    }

    pub(super) fn or(&self, left: Node, right: Node) -> Result<Node, ParseError> {
        let (left, right) = (self.condition(left)?, self.condition(right)?);
        Ok(match left {
            Node::Or(mut all) => {
                all.push(right);
                Node::Or(all)
            }
            left => Node::Or(vec![left, right]),
        })
    }

    pub(super) fn and(&self, left: Node, right: Node) -> Result<Node, ParseError> {
        let (left, right) = (self.condition(left)?, self.condition(right)?);
        Ok(match left {
            Node::And(mut all) => {
                all.push(right);
                Node::And(all)
            }
            left => Node::And(vec![left, right]),
        })
    }

    pub(super) fn not(&self, node: Node) -> Result<Node, ParseError> {
        Ok(Node::Not(Box::new(self.condition(node)?)))
    }

    pub(super) fn equal(&self, left: Node, right: Node) -> Result<Node, ParseError> {
        for operand in [&left, &right] {
            if matches!(operand, Node::Constant(Constant::Null)) {
                return Err(ParseError::operands(&format!("'{}' cannot be compared.", self.print(operand))));
            }
        }
        if let (Node::Constant(Constant::Bool(_)), Node::Constant(other)) = (&left, &right)
            && !matches!(other, Constant::Bool(_))
        {
            let (left, right) = (self.print(&left), self.print(&right));
            return Err(ParseError::operands(&format!("'{left}' cannot be compared with '{right}'")));
        }
        Ok(Node::Compare(Comparison::Equal, Box::new([left, right])))
    }

    /// Builds a comparison with `>`, `>=`, `<` or `<=`.
    pub(super) fn rank(&self, by: Comparison, left: Node, right: Node) -> Result<Node, ParseError> {
        self.check_orderable(&left)?;
        self.check_orderable(&right)?;
        Ok(Node::Compare(by, Box::new([left, right])))
    }

    fn check_orderable(&self, node: &Node) -> Result<(), ParseError> {
        let is_valid = match node {
            Node::Constant(constant) => constant.value().is_number(),
            node => !is_condition(node),
        };
        match is_valid {
            true => Ok(()),
            false => Err(ParseError::operands(&format!("Value '{}' cannot be compared.", self.print(node)))),
        }
    }

    pub(super) fn is_null(node: Node) -> Node {
        Node::Compare(Comparison::Equal, Box::new([node, Node::Constant(Constant::Null)]))
    }

    pub(super) fn between(&self, is_negated: bool, value: Node, ends: [Node; 2]) -> Result<Node, ParseError> {
        if let (false, [Node::Constant(low), Node::Constant(high)]) = (is_negated, &ends) {
            let (low_value, high_value) = (low.value(), high.value());
            if low_value == Value::Null || high_value == Value::Null {
                return Err(ParseError::operands("Illegal values of between, values can not be null!"));
            }
            let order = high_value.compare(low_value).map_err(|mismatch| mismatch.to_parse_error())?;
            if order.is_lt() {
                return Err(ParseError::operands(&format!(
                    "Illegal values of between, left value({}) must less than or equal to right value({})",
                    self.plain(low),
                    self.plain(high)
                )));
            }
        }
        // Checked in the order in which RocketMQ builds its two comparisons.
        let [low, high] = ends;
        for operand in [&value, &low, &value, &high] {
            self.check_orderable(operand)?;
        }
        Ok(Node::Between(is_negated, Box::new([value, low, high])))
    }

    /// A value as Java's `toString` prints it.
    fn plain(&self, constant: &Constant) -> String {
        match constant {
            Constant::Text(text) => text.to_string(),
            Constant::Bool(value) => value.to_string(),
            other => Printed::constant(other),
        }
    }

    pub(super) fn in_list(&self, is_negated: bool, node: Node, listed: Vec<Box<str>>) -> Result<Node, ParseError> {
        let Node::Property(property) = node else {
            let printed = self.print(&node);
            return Err(ParseError::operands(&format!("Expected a property for In expression, got: {printed}")));
        };
        let listed = listed.into_boxed_slice();
        let mut sorted: Box<[u32]> = (0..).take(listed.len()).collect();
        sorted.sort_by(|one, two| listed[*one as usize].cmp(&listed[*two as usize]));
        Ok(Node::In(Box::new(InList { property, is_negated, listed, sorted })))
    }
}

/// Whether the node evaluates to true, false or null.
fn is_condition(node: &Node) -> bool {
    match node {
        Node::Constant(constant) => matches!(constant, Constant::Null | Constant::Bool(_)),
        Node::Property(_) | Node::Negate(_) => false,
        Node::Not(_) | Node::Cast(_) | Node::And(_) | Node::Or(_) | Node::Compare(..) | Node::Between(..) => true,
        Node::In(_) | Node::Search(_) => true,
    }
}
