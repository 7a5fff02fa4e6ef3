//! The `config!` macro and what its expansion calls.

use crate::deletion::{HOURS_EXPECTED, is_list_of_hours};
use crate::error::BadValue;
use crate::key::Key;
use crate::unit::{Unit, plain_delay_levels};
use crate::value::{Value, expected_between};

/// Declares a family of keys.
///
/// ```text
/// config! {
///     /// What the family is for.
///     pub struct BrokerConfig {
///         /// Doc sentence, with the unit.
///         pub timeout_ms: u16 = "timeout" in Milliseconds [1..=65535] {AtLeast(10)} (environment) => default, important, no_effect;
///     }
/// }
/// ```
///
/// A value outside the range is invalid. A valid value outside the [limit](crate::limits) in braces is replaced, with a
/// warning.
///
/// The [`Unit`], the range, the limit, the binding for the [`Environment`](crate::Environment) and the flags are
/// optional. Flags are the builder methods of [`Flags`](crate::Flags). The type `Secret` declares a `String` that is
/// never displayed. The macro generates the struct with public fields, `Default`, and the implementation of
/// [`Family`](crate::Family).
macro_rules! config {
    (
        $(#[$meta:meta])*
        pub struct $name:ident {
            $(
                #[doc = $first_line:literal]
                $(#[doc = $more_lines:literal])*
                pub $field:ident: $type:ident = $key:literal $(in $unit:ident)? $([$min:literal..=$max:literal])?
                    $({$limit:ident $bounds:tt})? $(($environment:ident))? => $default:expr $(, $flag:ident)*;
            )+
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq)]
        pub struct $name {
            $(
                #[doc = $first_line]
                $(#[doc = $more_lines])*
                pub $field: config!(@field $type),
            )+
        }

        impl $crate::Family for $name {
            const NAME: &'static str = stringify!($name);

            const KEYS: &'static [$crate::Key] = &[$($crate::Key {
                name: $key,
                field: stringify!($field),
                kind: config!(@kind $type),
                doc: concat!($first_line $(, $more_lines)*),
                default_from: config!(@from $(($environment))? $default),
                flags: $crate::Flags::NONE $(.$flag())*,
            }),+];

            const LIMITS: &'static [(&'static str, $crate::limits::Limit)] =
                &[$($(($key, $crate::limits::Limit::$limit $bounds),)?)+];

            #[allow(unused_variables)] // families whose defaults do not depend on the machine
            fn new(environment: &$crate::Environment) -> $name {
                $name { $($field: config!(@default environment $(($environment))? $type, $default)),+ }
            }

            fn set(&mut self, key: &str, text: &str) -> Result<bool, $crate::BadValue> {
                match key {
                    $($key => self.$field = $crate::macros::read(<Self as $crate::Family>::key($key), text, config!(@unit $($unit)?), config!(@range $($min..=$max)?))?,)+
                    _ => return Ok(false),
                }
                Ok(true)
            }

            fn range(key: &str) -> Option<std::ops::RangeInclusive<i64>> {
                match key {
                    $($key => config!(@range $($min..=$max)?),)+
                    _ => None,
                }
            }

            fn unit(key: &str) -> Option<$crate::Unit> {
                match key {
                    $($key => config!(@unit $($unit)?),)+
                    _ => None,
                }
            }

            fn get(&self, key: &str) -> Option<String> {
                match key {
                    $($key => Some($crate::Value::print(&self.$field)),)+
                    _ => None,
                }
            }
        }

        impl Default for $name {
            fn default() -> $name {
                <$name as $crate::Family>::new(&$crate::Environment::default())
            }
        }
    };
    (@default $given:ident ($environment:ident) $type:ident, $default:expr) => {{
        let $environment = $given;
        config!(@typed $type, $default)
    }};
    (@default $given:ident $type:ident, $default:expr) => { config!(@typed $type, $default) };
    (@field Secret) => { String };
    (@field $type:ident) => { $type };
    (@kind Secret) => { $crate::secret::KIND };
    (@kind $type:ident) => { <$type as $crate::Value>::TYPE };
    (@typed Secret, $default:expr) => { String::from($default) };
    (@typed String, $default:expr) => { String::from($default) };
    (@typed $type:ident, $default:expr) => { $default };
    (@from ($environment:ident) $default:expr) => { stringify!($default) };
    (@from $default:expr) => { "" };
    (@range $min:literal..=$max:literal) => { Some($min..=$max) };
    (@range) => { None };
    (@unit $unit:ident) => { Some($crate::Unit::$unit) };
    (@unit) => { None };
}
pub(crate) use config;

/// Parses a key's value and checks its range and the constraints of its flags.
pub(crate) fn read<T: Value>(
    key: Option<&'static Key>,
    text: &str,
    unit: Option<Unit>,
    range: Option<std::ops::RangeInclusive<i64>>,
) -> Result<T, BadValue> {
    let key = key.expect("config! only passes keys that it declared");
    let text = text.trim();
    let bad = |expected: String| BadValue { key: key.name.into(), value: text.into(), expected };
    if key.flags.is_address && text.contains(|c: char| c.is_whitespace() || c == '#') {
        return Err(bad("an address without spaces (comments must be on a separate line)".into()));
    }
    if key.name == "deleteWhen" && !is_list_of_hours(text) {
        return Err(bad(HOURS_EXPECTED.into()));
    }
    let expected = || {
        let values = range.as_ref().map_or_else(T::expected, expected_between);
        let unit = unit.map(|unit| format!(" {}", unit.expected())).unwrap_or_default();
        let advice = if text.contains('#') { " (comments must be on a separate line)" } else { "" };
        format!("{values}{unit}{advice}")
    };
    let plain = match key.name {
        "messageDelayLevel" => Some(plain_delay_levels(text)),
        _ => unit.and_then(|unit| unit.parse(text)).map(|number| number.to_string()),
    };
    let value = T::read(plain.as_deref().unwrap_or(text)).ok_or_else(|| bad(expected()))?;
    match (&range, value.whole()) {
        (Some(range), Some(number)) if !range.contains(&number) => Err(bad(expected())),
        // The number is above `i64::MAX`.
        (Some(_), None) => Err(bad(expected())),
        _ => Ok(value),
    }
}
