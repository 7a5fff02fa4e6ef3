//! Key metadata, and the operations common to all families of keys.

use std::ops::RangeInclusive;

use crate::error::{BadValue, ConfigError};
use crate::limits::Limit;
use crate::properties::Properties;
use crate::{Environment, Unit};

/// The metadata of one configuration key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// RocketMQ's name of the key.
    pub name: &'static str,
    /// The field of the family's struct.
    pub field: &'static str,
    /// The type of the value, as one word.
    pub kind: &'static str,
    /// The doc comment of the field: one or more sentences.
    pub doc: &'static str,
    /// The expression that computes a machine-dependent default; empty for a constant default.
    pub default_from: &'static str,
    /// How the key is treated.
    pub flags: Flags,
}

impl Key {
    /// Whether the value is a password or another secret, which must be used verbatim.
    pub fn is_secret(&self) -> bool {
        self.kind == crate::secret::KIND
    }

    /// Whether it names files or directories.
    pub(crate) fn is_path(&self) -> bool {
        self.name.contains("Path") || matches!(self.name, "rocketmqHome" | "plainAclFile" | "tls.config.file")
    }
}

/// How a key is treated. Built by naming the flags: `Flags::NONE.important().dynamic()`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// Printed by `-m`.
    pub is_important: bool,
    /// A runtime change takes effect immediately. Other keys need a restart.
    pub is_dynamic: bool,
    /// Cannot be changed at runtime.
    pub is_fixed: bool,
    /// Accepted for compatibility, but has no effect in RaptorMQ.
    pub is_no_effect: bool,
    /// Not printed by `-p`: Java 5.3.3 does not print it either.
    pub is_hidden: bool,
    /// Accepted in files but not printed by `-p`: a key that RocketMQ added after 5.3.3, or that 5.3.3 turns into a system
    /// property.
    pub is_later: bool,
    /// Specific to RaptorMQ.
    pub is_own: bool,
    /// The value is a host name or address, so it cannot contain spaces or `#`.
    pub is_address: bool,
}

impl Flags {
    /// No flag at all.
    pub const NONE: Flags = Flags {
        is_important: false,
        is_dynamic: false,
        is_fixed: false,
        is_no_effect: false,
        is_hidden: false,
        is_later: false,
        is_own: false,
        is_address: false,
    };

    /// Printed by `-m`.
    pub const fn important(self) -> Flags {
        Flags { is_important: true, ..self }
    }

    /// A runtime change takes effect immediately.
    pub const fn dynamic(self) -> Flags {
        Flags { is_dynamic: true, ..self }
    }

    /// Cannot be changed at runtime.
    pub const fn fixed(self) -> Flags {
        Flags { is_fixed: true, ..self }
    }

    /// Accepted for compatibility, but has no effect in RaptorMQ.
    pub const fn no_effect(self) -> Flags {
        Flags { is_no_effect: true, ..self }
    }

    /// Not printed by `-p`.
    pub const fn hidden(self) -> Flags {
        Flags { is_hidden: true, ..self }
    }

    /// Accepted in files but not printed by `-p`.
    pub const fn later(self) -> Flags {
        Flags { is_later: true, ..self }
    }

    /// Specific to RaptorMQ.
    pub const fn own(self) -> Flags {
        Flags { is_own: true, ..self }
    }

    /// The value is a host name or address.
    pub const fn address(self) -> Flags {
        Flags { is_address: true, ..self }
    }
}

/// A struct of keys that `config!` declared.
pub trait Family: Clone {
    /// The family's name, as in RocketMQ.
    const NAME: &'static str;

    /// The keys in the order in which `-p` prints them.
    const KEYS: &'static [Key];

    /// The keys that were declared with a limit.
    const LIMITS: &'static [(&'static str, Limit)] = &[];

    /// The defaults on this machine.
    fn new(environment: &Environment) -> Self;

    /// Sets one key from text; `Ok(false)` when this family has no such key.
    ///
    /// # Errors
    /// The text is not a valid value. The key is unchanged.
    fn set(&mut self, key: &str, text: &str) -> Result<bool, BadValue>;

    /// The value of a key as text; `None` when this family has no such key.
    fn get(&self, key: &str) -> Option<String>;

    /// The range that a key was declared with, if any.
    fn range(_key: &str) -> Option<RangeInclusive<i64>> {
        None
    }

    /// The unit of a key that is a duration or a size.
    fn unit(_key: &str) -> Option<Unit> {
        None
    }

    /// The metadata of the key with this name.
    fn key(name: &str) -> Option<&'static Key> {
        Self::KEYS.iter().find(|key| key.name == name)
    }

    /// Sets every key of this family that appears in the file, and ignores other keys.
    ///
    /// # Errors
    /// An invalid value, with its file and line. Earlier keys have already been set.
    fn apply(&mut self, properties: &Properties) -> Result<(), ConfigError> {
        let before = self.clone();
        for entry in &properties.entries {
            self.set(&entry.key, crate::unset::text_for_field(entry)).map_err(|value| ConfigError::Value {
                origin: properties.origin(entry),
                default: before.get(&entry.key).unwrap_or_default(),
                value,
            })?;
        }
        Ok(())
    }

    /// The names and values of the keys that `chosen` selects, in the order of [`Family::KEYS`].
    fn pairs(&self, chosen: fn(&Flags) -> bool) -> Vec<(&'static str, String)> {
        let keys = Self::KEYS.iter().filter(|key| chosen(&key.flags));
        keys.map(|key| (key.name, self.get(key.name).unwrap_or_default())).collect()
    }
}

/// An object-safe view of [`Family`], for code that iterates over several families.
pub(crate) trait AnyFamily {
    fn keys(&self) -> &'static [Key];
    fn limits(&self) -> &'static [(&'static str, Limit)];
    fn set_text(&mut self, key: &str, text: &str) -> Result<bool, BadValue>;
    fn text_of(&self, key: &str) -> Option<String>;
    fn range_of(&self, key: &str) -> Option<RangeInclusive<i64>>;
    fn unit_of(&self, key: &str) -> Option<Unit>;
    fn default_of(&self, key: &str, environment: &Environment) -> Option<String>;
}

impl<F: Family> AnyFamily for F {
    fn keys(&self) -> &'static [Key] {
        F::KEYS
    }

    fn limits(&self) -> &'static [(&'static str, Limit)] {
        F::LIMITS
    }

    fn set_text(&mut self, key: &str, text: &str) -> Result<bool, BadValue> {
        Family::set(self, key, text)
    }

    fn text_of(&self, key: &str) -> Option<String> {
        Family::get(self, key)
    }

    fn range_of(&self, key: &str) -> Option<RangeInclusive<i64>> {
        F::range(key)
    }

    fn unit_of(&self, key: &str) -> Option<Unit> {
        F::unit(key)
    }

    fn default_of(&self, key: &str, environment: &Environment) -> Option<String> {
        Family::get(&F::new(environment), key)
    }
}
