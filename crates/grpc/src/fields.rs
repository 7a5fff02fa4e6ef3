//! Shorthands for statuses and names.

use super::{Code, Resource, Status};

impl Status {
    /// Creates a status from a code and its explanation.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code: code.into(), message: message.into() }
    }

    /// The status of a successful call.
    pub fn ok() -> Self {
        Self::new(Code::Ok, "OK")
    }

    /// The overall status of a response with entries: their common code, or `MULTIPLE_RESULTS` if they differ.
    pub fn total(codes: impl IntoIterator<Item = Code>) -> Self {
        let shared = codes.into_iter().reduce(|one, other| if one == other { one } else { Code::MultipleResults });
        let code = shared.unwrap_or(Code::Ok);
        Self::new(code, code.as_str_name())
    }
}

/// The name in a topic or group field; empty if the field is absent.
pub fn name(resource: &Option<Resource>) -> &str {
    resource.as_ref().map_or("", |resource| &resource.name)
}

/// A topic or group field without a namespace.
pub fn resource(name: impl Into<String>) -> Option<Resource> {
    Some(Resource { resource_namespace: String::new(), name: name.into() })
}
