//! Access control: the [`users`] and policies of ACL 2.0, their [`roles`], and the [`accounts`] of ACL 1.0.
//!
//! A [`creation`] and a [`rotation`] are planned from the [`directory`] of all brokers' users. [`secret_files`] carries a
//! rotation into the servers' files. It also concerns the standbys on the [`other_side`].

pub mod accounts;
pub mod copy;
pub mod creation;
pub mod detail;
pub mod directory;
pub mod members;
pub mod other_side;
pub mod roles;
pub mod rotation;
pub mod secret_files;
pub mod users;
pub mod verdict;

use ring::rand::SystemRandom;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::cluster::Server;
use crate::failure::{Code, Errors, Result};
use crate::steps::Mode;

const PASSWORD_BYTES: usize = 24;

// Brokers expect the names of these variants, so `Debug` provides their wire form.

#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
pub enum PolicyType {
    #[default]
    Custom,
    Default,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub enum Decision {
    Allow,
    Deny,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub enum UserType {
    Super,
    Normal,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum UserStatus {
    Enable,
    Disable,
}

/// A random password in hexadecimal digits, which need quoting in no file or shell.
pub fn generate_password() -> Result<String> {
    let random = ring::rand::generate::<[u8; PASSWORD_BYTES]>(&SystemRandom::new());
    let random = random.map_err(|_| Code::Internal.because("the system provides no random numbers"))?;
    Ok(data_encoding::HEXLOWER.encode(&random.expose()))
}

/// Fails if a creation would overwrite the user or account that `owner` has, or if an edit would create it.
fn check_mode(subject: &str, mode: Mode, owner: Option<&Server>, unread: &Errors) -> Result<()> {
    match (mode, owner) {
        (Mode::Create, Some(owner)) => Err(Code::Exists
            .because(format!("{subject} already exists on {}; edit it, or choose another name", owner.name))),
        (Mode::Create, None) => unread.check_empty(),
        (Mode::Edit, Some(_)) => Ok(()),
        (Mode::Edit, None) => {
            unread.check_empty().and(Err(Code::NotFound.because(format!("{subject} does not exist"))))
        }
    }
}
