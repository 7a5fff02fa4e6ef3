//! Decides who someone is and what they may do, by either access control of RocketMQ.
//!
//! 1.0: [`PlainAcl`] keeps the accounts of `conf/plain_acl.yml` and `conf/acl/*.yml`, reads them again when they change, and
//! changes them for administrators; [`Rules`] is what they say at one time. 2.0: [`Users`] are the users and their policies
//! at one time.
//!
//! [`AccessControl`] holds what a broker has of both, and gives the [`Authority`] that is in force. That finds the
//! [`Principal`] of a remoting request or a gRPC call by its signature, who is then asked for each [`Want`].
//! [`Credentials`] signs, for one [`Receiver`] or as RocketMQ does. Nothing here knows a connection.

#![forbid(unsafe_code)]

mod account;
mod address;
mod authority;
mod binding;
mod broker_names;
mod control;
mod error;
mod file;
mod permission;
mod plain;
mod principal;
mod requests;
mod rules;
mod seal;
mod signature;
mod spelling;
mod users;
mod want;
mod yaml;

pub use self::account::Account;
pub use self::address::AddressRule;
pub use self::authority::{Authority, Checking, is_for_anonymous_client, is_identity_field, is_signature_field};
pub use self::binding::Receiver;
pub use self::broker_names::BrokerNames;
pub use self::control::AccessControl;
pub use self::error::{AclError, Denied, Refused};
pub use self::file::{AccountConfig, Version};
pub use self::permission::Permissions;
pub use self::plain::PlainAcl;
pub use self::principal::{Origin, Principal};
pub use self::rules::Rules;
pub use self::seal::Seal;
pub use self::signature::Credentials;
pub use self::users::{
    AclInfo, ClientRole, PolicyEntryInfo, PolicyInfo, RoleChange, RolePlan, UserError, UserInfo, Users,
};
pub use self::want::Want;
