//! The files in which a broker keeps its id, in RocketMQ's format.
//!
//! `brokerIdentity-temp` is written before the broker applies for an id, so that it repeats the same request after a
//! crash. `brokerIdentity` is written once the id is assigned. Unlike RocketMQ, the broker removes the first file only
//! when it has served in an epoch; until then the file proves that the id has acknowledged nothing.
//!
//! `brokerIdentity.voters` is RaptorMQ's own.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{Error, MemberId};

const SEPARATOR: char = '#';

/// One of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentityFile {
    /// `brokerIdentity`: `cluster#name#id`.
    Assigned,
    /// `brokerIdentity-temp`: `cluster#name#id#check code`.
    Application,
    /// `brokerIdentity.voters`: the group's [voters](crate::voters), as a JSON array.
    Voters,
}

impl IdentityFile {
    pub(super) fn path(self, identity_path: &Path) -> PathBuf {
        let mut path = identity_path.as_os_str().to_owned();
        path.push(match self {
            IdentityFile::Assigned => "",
            IdentityFile::Application => "-temp",
            IdentityFile::Voters => ".voters",
        });
        path.into()
    }
}

/// The content of the files. A file that does not exist is empty.
#[derive(Clone, Debug, Default)]
pub struct IdentityFiles {
    /// The content of [`IdentityFile::Assigned`].
    pub assigned: String,
    /// The content of [`IdentityFile::Application`].
    pub application: String,
    /// The content of [`IdentityFile::Voters`].
    pub voters: String,
}

impl IdentityFiles {
    /// The recorded voters. An invalid record is ignored, and replaced when the group is complete again.
    pub(super) fn voters(&self) -> BTreeSet<MemberId> {
        serde_json::from_str(&self.voters).unwrap_or_default()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub id: Option<MemberId>,
    pub application: Option<Application>,
}

/// A request for an id, which may have been granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Application {
    pub id: MemberId,
    /// The controller recognizes a repeated request by this code.
    pub check_code: String,
}

impl Identity {
    /// An empty identity file, which RocketMQ may leave after a power failure, is ignored. An invalid application is
    /// ignored too, which costs at most an unused id.
    pub(super) fn parse(files: &IdentityFiles, path: &Path, cluster: &str, name: &str) -> Result<Identity, Error> {
        for (key, value) in [("brokerClusterName", cluster), ("brokerName", name)] {
            if value.contains(SEPARATOR) {
                let reason = format!("in controller mode the name must not contain {SEPARATOR}");
                return Err(Error::Key { key, value: value.to_owned(), reason });
            }
        }

        let id = parse_assigned(&files.assigned, path, cluster, name)?;
        let application = match parse_application(&files.application, cluster, name) {
            Some(application) if id.is_none_or(|id| id == application.id) => Some(application),
            _ => None,
        };
        Ok(Identity { id, application })
    }
}

impl Application {
    /// The content of `file` for this id.
    pub(super) fn content(&self, file: IdentityFile, cluster: &str, name: &str) -> String {
        let assigned = format!("{cluster}#{name}#{}", self.id);
        if file == IdentityFile::Application { format!("{assigned}#{}", self.check_code) } else { assigned }
    }
}

fn parse_assigned(content: &str, path: &Path, cluster: &str, name: &str) -> Result<Option<MemberId>, Error> {
    match fields(content)[..] {
        [""] => Ok(None),
        [its_cluster, its_name, id] if its_cluster == cluster && its_name == name => {
            let id = parse_id(id).ok_or_else(|| corrupt_file(path))?;
            Ok(Some(id))
        }
        [its_cluster, its_name, _] => {
            let reason = format!(
                "the store belongs to brokerName={its_name} of brokerClusterName={its_cluster}, not to {name} of \
                 {cluster}; correct these keys or storePathRootDir. To join {name} as a new replica, move the whole \
                 store away, and this file with it: the messages in it belong to {its_name}"
            );
            Err(Error::File { path: path.to_owned(), reason })
        }
        _ => Err(corrupt_file(path)),
    }
}

fn corrupt_file(path: &Path) -> Error {
    let reason = "the file is corrupt: expected cluster#brokerName#id; restore it with the id that `mqadmin \
                  getSyncStateSet` shows for this broker, or delete it to join as a new replica";
    Error::File { path: path.to_owned(), reason: reason.to_owned() }
}

fn parse_application(content: &str, cluster: &str, name: &str) -> Option<Application> {
    let [its_cluster, its_name, id, check_code] = fields(content)[..] else { return None };
    if its_cluster != cluster || its_name != name {
        return None;
    }
    Some(Application { id: parse_id(id)?, check_code: check_code.to_owned() })
}

fn fields(content: &str) -> Vec<&str> {
    content.trim().split(SEPARATOR).collect()
}

fn parse_id(text: &str) -> Option<MemberId> {
    text.parse().ok().filter(|id| *id > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(assigned: &str, application: &str) -> Result<Identity, String> {
        let files =
            IdentityFiles { assigned: assigned.to_owned(), application: application.to_owned(), voters: String::new() };
        Identity::parse(&files, Path::new("/store/brokerIdentity"), "East", "broker-a").map_err(|it| it.to_string())
    }

    #[test]
    fn the_files_have_rocketmqs_format() {
        let application = Application { id: 2, check_code: "10.1.0.2:10911;1767225600000".to_owned() };
        let assigned = application.content(IdentityFile::Assigned, "East", "broker-a");
        let temporary = application.content(IdentityFile::Application, "East", "broker-a");
        assert_eq!(assigned, "East#broker-a#2");
        assert_eq!(temporary, "East#broker-a#2#10.1.0.2:10911;1767225600000");
        assert_eq!(parse("", &temporary), Ok(Identity { id: None, application: Some(application.clone()) }));
        assert_eq!(parse(&assigned, &temporary), Ok(Identity { id: Some(2), application: Some(application) }));
        assert_eq!(parse("East#broker-a#3\n", &temporary), Ok(Identity { id: Some(3), application: None }));
    }

    #[test]
    fn a_corrupt_or_foreign_identity_is_an_error_but_such_an_application_is_ignored() {
        for corrupt in ["East", "East#broker-a#0", "East#broker-a#x", "East#broker-a#1#2", "\0\0"] {
            assert!(parse(corrupt, "").unwrap_err().starts_with("/store/brokerIdentity: the file is corrupt"));
            assert_eq!(parse("", corrupt).unwrap().id, None);
        }
        assert!(parse("West#broker-a#1", "").unwrap_err().contains("brokerClusterName=West, not to broker-a of East"));
        assert_eq!(parse("", "West#broker-a#1#code"), Ok(Identity { id: None, application: None }));
    }
}
