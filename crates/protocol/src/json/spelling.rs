//! Matches the members of an object with a struct's fields when their names are spelled differently.
//!
//! Like fastjson, this ignores case, `_` and `-`, and an `is` before the name of a boolean. A member with the exact name
//! takes precedence wherever it is, and otherwise the first one counts. The keys of maps are never changed.

use std::ops::Range;

use serde_json::Error;

use super::reader::{Container, Reader};

/// Whether two names differ at most in case, `_` and `-`.
pub(crate) fn is_similar(name: &[u8], field: &str) -> bool {
    letters(name).eq(letters(field.as_bytes()))
}

fn letters(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter().filter(|byte| !matches!(byte, b'_' | b'-')).map(u8::to_ascii_lowercase)
}

/// The index of the field that a member means, if none has its exact name.
pub(super) fn similar_field(fields: &[&str], name: &[u8], value: &[u8]) -> Option<usize> {
    let find = |name: &[u8]| fields.iter().position(|field| is_similar(name, field));
    let is_boolean = matches!(value, b"true" | b"false");
    find(name).or_else(|| find(name.strip_prefix(b"is").filter(|_| is_boolean)?))
}

/// An object whose members have the names of a struct's fields.
pub(super) struct Respelled {
    pub(super) text: Vec<u8>,
    /// Some member had the exact name of a field already.
    pub(super) has_exact_name: bool,
}

/// Where the first values of a field are.
#[derive(Clone, Default)]
struct Candidates {
    exact: Option<Range<usize>>,
    similar: Option<Range<usize>>,
}

/// Reads the object that `reader` has just entered. Unknown members stay, and so does one that repeats an exact name
/// with another value. The struct rejects that, because fastjson's choice between the two depends on the other members.
pub(super) fn respell(reader: &mut Reader<'_>, fields: &[&str]) -> Result<Respelled, Error> {
    let mut candidates = vec![Candidates::default(); fields.len()];
    let mut text = vec![b'{'];
    let mut buffer = String::new();
    while reader.has_entry(Container::Object)? {
        let name = reader.string(&mut buffer)?.to_owned();
        reader.pass_colon()?;
        let range = reader.skip()?;
        let value = reader.slice(&range);
        if let Some(index) = fields.iter().position(|field| *field == name) {
            let first = candidates[index].exact.get_or_insert(range);
            if reader.slice(first) != value {
                push_member(&mut text, &name, value)?;
            }
        } else if let Some(index) = similar_field(fields, name.as_bytes(), value) {
            candidates[index].similar.get_or_insert(range);
        } else {
            push_member(&mut text, &name, value)?;
        }
    }
    let has_exact_name = candidates.iter().any(|found| found.exact.is_some());
    for (field, found) in fields.iter().zip(candidates) {
        if let Some(range) = found.exact.or(found.similar) {
            push_member(&mut text, field, reader.slice(&range))?;
        }
    }
    text.push(b'}');
    reader.close(Container::Object)?;
    Ok(Respelled { text, has_exact_name })
}

fn push_member(object: &mut Vec<u8>, name: &str, value: &[u8]) -> Result<(), Error> {
    if object != b"{" {
        object.push(b',');
    }
    serde_json::to_writer(&mut *object, name)?;
    object.push(b':');
    object.extend_from_slice(value);
    Ok(())
}
