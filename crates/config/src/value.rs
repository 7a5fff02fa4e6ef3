//! The types a key can have: how each is read from text and printed.

use std::ops::RangeInclusive;

/// A type that a configuration key can have.
pub trait Value: Sized {
    /// The type's name in the documentation.
    const TYPE: &'static str;

    /// Parses a trimmed value from a properties file. Returns `None` if it is invalid.
    fn read(text: &str) -> Option<Self>;

    /// Formats the value so that [`Value::read`] accepts it.
    fn print(&self) -> String;

    /// Describes the valid values, for error messages.
    fn expected() -> String;

    /// The value as an integer for range checks, if the type is an integer type.
    fn whole(&self) -> Option<i64> {
        None
    }
}

macro_rules! integers {
    ($($type:ident)*) => {$(
        impl Value for $type {
            const TYPE: &'static str = "number";

            fn read(text: &str) -> Option<Self> {
                text.parse().ok()
            }

            fn print(&self) -> String {
                self.to_string()
            }

            fn expected() -> String {
                expected_between(&(i64::try_from($type::MIN).unwrap_or(i64::MIN)..=i64::try_from($type::MAX).unwrap_or(i64::MAX)))
            }

            fn whole(&self) -> Option<i64> {
                i64::try_from(*self).ok()
            }
        }
    )*};
}

integers! { u16 u32 u64 i32 i64 }

/// Describes an integer in `range`, for error messages.
pub(crate) fn expected_between(range: &RangeInclusive<i64>) -> String {
    format!("a whole number from {} to {}", range.start(), range.end())
}

impl Value for bool {
    const TYPE: &'static str = "boolean";

    fn read(text: &str) -> Option<bool> {
        if text.eq_ignore_ascii_case("true") {
            Some(true)
        } else if text.eq_ignore_ascii_case("false") {
            Some(false)
        } else {
            None
        }
    }

    fn print(&self) -> String {
        self.to_string()
    }

    fn expected() -> String {
        "true or false".into()
    }
}

/// A switch whose default is neither on nor off. An empty value is that default.
pub(crate) type OptionalBool = Option<bool>;

impl Value for OptionalBool {
    const TYPE: &'static str = bool::TYPE;

    fn read(text: &str) -> Option<OptionalBool> {
        if text.is_empty() { Some(None) } else { bool::read(text).map(Some) }
    }

    fn print(&self) -> String {
        self.map(|is_on| is_on.to_string()).unwrap_or_default()
    }

    fn expected() -> String {
        bool::expected()
    }
}

impl Value for f64 {
    const TYPE: &'static str = "decimal";

    fn read(text: &str) -> Option<f64> {
        text.parse().ok().filter(|number: &f64| number.is_finite())
    }

    fn print(&self) -> String {
        format!("{self:?}")
    }

    fn expected() -> String {
        "a number such as 0.8".into()
    }
}

impl Value for String {
    const TYPE: &'static str = "text";

    fn read(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    fn print(&self) -> String {
        self.clone()
    }

    fn expected() -> String {
        "a string".into()
    }
}

/// Declares an enum for a key with a fixed set of values, which are parsed case-insensitively.
macro_rules! words {
    ($(#[$meta:meta])* pub enum $name:ident { $($(#[$doc:meta])* $variant:ident = $word:literal),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum $name { $($(#[$doc])* $variant),+ }

        impl $crate::Value for $name {
            const TYPE: &'static str = "word";

            fn read(text: &str) -> Option<$name> {
                $(if text.eq_ignore_ascii_case($word) { return Some($name::$variant); })+
                None
            }

            fn print(&self) -> String {
                match self { $($name::$variant => $word.into()),+ }
            }

            fn expected() -> String {
                concat!("one of" $(, " ", $word)+).into()
            }
        }
    };
}
pub(crate) use words;
