//! Authentication and authorization, for both versions of RocketMQ's access control. This crate is an internal part of
//! the RaptorMQ server; applications use `raptormq-client`.
//!
//! 1.0: [`PlainAcl`] loads the accounts of `conf/plain_acl.yml` and `conf/acl/*.yml`, reloads them when they change,
//! and edits them for administrators. [`Rules`] is a snapshot of them. 2.0: [`Users`] is a snapshot of the users and
//! their policies.
//!
//! [`AccessControl`] holds a broker's accounts and users, and returns the current [`Authority`]. That authenticates a
//! remoting request or a gRPC call by its signature, and yields a [`Principal`], which is then checked for each
//! [`Want`]. [`Credentials`] signs requests, either bound to one [`Receiver`] or as RocketMQ does. The crate sends
//! nothing over the network.

#![forbid(unsafe_code)]

mod account;
mod address;
mod age;
mod authority;
mod binding;
mod broker_names;
mod control;
mod error;
mod file;
mod permission;
mod plain;
mod principal;
mod registration;
mod replica;
mod requests;
mod rules;
mod sample;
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
pub use self::error::{AccessError, AclError, Denied};
pub use self::file::{AccountConfig, Version};
pub use self::permission::Permissions;
pub use self::plain::PlainAcl;
pub use self::principal::{Origin, Principal};
pub use self::registration::{GroupKey, GroupSigner, SENDER_FIELD};
pub use self::rules::Rules;
pub use self::sample::check_sample_login;
pub use self::seal::Seal;
pub use self::signature::{Credentials, OLD_SECRET_KEYS};
pub use self::users::latest::LatestUsers;
pub use self::users::report::{BrokerReport, TableResponse};
pub use self::users::rotation::Rotation;
pub use self::users::sealed::SealedUsers;
pub use self::users::table::{Revisions, UserTable};
pub use self::users::{
    AclInfo, ClientRole, PolicyEntryInfo, PolicyInfo, RoleChange, RolePlan, UserError, UserInfo, Users,
};
pub use self::users::{UserCopy, UserSource};
pub use self::want::Want;
pub use self::want::pop_retry_owners;
