//! The check of a member's file, without starting the member.

use std::path::Path;

use super::{Bound, file};
use crate::dledger::state::PersistentState;
use crate::{Error, Group};

impl Bound {
    /// Whether [`Bound::new`] would accept `raptormq.group` in the store's root. Changes nothing and opens no port.
    pub fn check_file(group: &Group, root: &Path) -> Result<(), Error> {
        let path = root.join("raptormq.group");
        let unusable = |reason| Error::File { path: path.clone(), reason };
        if let Some(content) = file::read(&path).map_err(unusable)? {
            PersistentState::parse(group, &content).map_err(unusable)?;
        }
        Ok(())
    }
}
