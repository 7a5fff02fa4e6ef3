//! The users and policies of access control 2.0. Java: `LocalAuthenticationMetadataProvider.java`,
//! `LocalAuthorizationMetadataProvider.java`.

use std::io;

use raptormq_auth::{AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo, Users};
use raptormq_protocol::json;
use serde_json::Value;

use super::Source;
use super::database::text;
use crate::rocketmq_store::Inspection;

const USERS: &str = "config/users";
const POLICIES: &str = "config/acls";
pub(super) const DIRECTORIES: [&str; 2] = [USERS, POLICIES];

/// The names of each enumeration's values, by their codes from 1 on.
const USER_TYPES: &[&str] = &["Super", "Normal"];
const USER_STATUSES: &[&str] = &["enable", "disable"];
const POLICY_TYPES: &[&str] = &["Custom", "Default"];
const DECISIONS: &[&str] = &["Allow", "Deny"];
const ACTIONS: &[&str] = &["All", "Any", "Pub", "Sub", "Create", "Update", "Delete", "Get", "List"];
const RESOURCE_TYPES: &[&str] = &["Any", "Cluster", "Namespace", "Topic", "Group"];
const PATTERNS: &[&str] = &["Any", "Literal", "Prefixed"];

/// Reads all users. A policy that is not understood is an error, because it may deny access.
pub(in crate::rocketmq_store) fn read(inspection: &Inspection<'_>, source: &Source) -> io::Result<Users> {
    let (mut users, mut acls) = (Vec::new(), Vec::new());
    if source.directories.contains(&USERS) {
        inspection.open(USERS)?.read("default", "a user", |key, value| {
            users.push(user(text(key)?, &json::parse_value(value).ok()?)?);
            Some(())
        })?;
    }
    if source.directories.contains(&POLICIES) {
        inspection.open(POLICIES)?.read("default", "the policies of a user", |key, value| {
            let value = json::parse_value(value).ok()?;
            acls.push(AclInfo { subject: text(key)?, policies: list(&value["policies"], policy)? });
            Some(())
        })?;
    }
    let rejected = |directory: &str, name: &str, error| {
        io::Error::other(format!("{}: cannot import {name:?}: {error}", inspection.root.join(directory).display()))
    };
    let mut all = Users::default();
    for user in users {
        all.create(&user).map_err(|error| rejected(USERS, &user.username, error))?;
    }
    for acl in acls {
        // Policies can outlive their user, or their last entry.
        if all.acl(&acl.subject).is_ok() && acl.policies.iter().any(|policy| !policy.entries.is_empty()) {
            all.put_acl(&acl).map_err(|error| rejected(POLICIES, &acl.subject, error))?;
        }
    }
    Ok(all)
}

fn user(username: String, value: &Value) -> Option<UserInfo> {
    let optional = |field: &Value, names| if field.is_null() { Some(None) } else { name(field, names).map(Some) };
    Some(UserInfo {
        username,
        password: Some(value["password"].as_str()?.to_owned()),
        user_type: optional(&value["userType"], USER_TYPES)?,
        user_status: optional(&value["userStatus"], USER_STATUSES)?,
    })
}

fn policy(value: &Value) -> Option<PolicyInfo> {
    let policy_type = name(&value["policyType"], POLICY_TYPES)?;
    Some(PolicyInfo { policy_type, entries: list(&value["entries"], entry)? })
}

fn entry(value: &Value) -> Option<PolicyEntryInfo> {
    Some(PolicyEntryInfo {
        resource: resource(&value["resource"])?,
        actions: list(&value["actions"], |action| name(action, ACTIONS))?,
        source_ips: list(&value["environment"]["sourceIps"], |address| address.as_str().map(str::to_owned))?,
        decision: name(&value["decision"], DECISIONS)?,
    })
}

fn resource(value: &Value) -> Option<String> {
    let kind = name(&value["resourceType"], RESOURCE_TYPES)?;
    if kind == "Any" {
        return Some("*".to_owned());
    }
    let resource_name = value["resourceName"].as_str();
    Some(match &*name(&value["resourcePattern"], PATTERNS)? {
        "Any" => format!("{kind}:*"),
        "Literal" => format!("{kind}:{}", resource_name?),
        _ => format!("{kind}:{}*", resource_name?),
    })
}

/// The name of an enumeration's value, which is stored as its code or, by some versions, as its name.
fn name(value: &Value, names: &[&str]) -> Option<String> {
    let found = match value.as_str() {
        Some(word) => names.iter().find(|name| name.eq_ignore_ascii_case(word)),
        None => names.get(usize::try_from(value.as_u64()?).ok()?.checked_sub(1)?),
    };
    found.map(|name| (*name).to_owned())
}

/// A missing list is empty.
fn list<T>(value: &Value, item: impl Fn(&Value) -> Option<T>) -> Option<Vec<T>> {
    if value.is_null() { Some(Vec::new()) } else { value.as_array()?.iter().map(item).collect() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn resources_are_named_as_in_requests_and_unknown_codes_are_rejected() {
        let named = |kind: u8, pattern: u8| {
            resource(&json!({"resourceType": kind, "resourcePattern": pattern, "resourceName": "a"}))
        };
        let known = [named(1, 1), named(4, 1), named(5, 2), named(4, 3)].map(Option::unwrap);
        assert_eq!(known, ["*", "Topic:*", "Group:a", "Topic:a*"]);
        assert_eq!([named(0, 2), named(6, 2), named(4, 4)], [None, None, None]);
    }
}
