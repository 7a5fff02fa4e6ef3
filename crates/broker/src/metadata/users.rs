//! `config/auth.json`: the users and policies of access control 2.0.
//!
//! Unlike in the other tables, a change takes effect only once it is on disk, and the file has no backup, which could
//! restore revoked permissions. Every change waits for the disk.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raptormq_auth::{AccessControl, AclError, PlainAcl, Users};
use raptormq_config::{BrokerSettings, TERMINAL};
use raptormq_store::disk::Disk;

use crate::base::failure::Failure;
use crate::base::import_command::import_command;

/// Maximum file size: about 50,000 policy entries, which still fit in one response.
const FILE_BYTES_MAX: u64 = 15 << 20;

const HOW_TO_REPAIR: &str = "no client can be authenticated. Repair the file or copy it from another broker; if you move it away, only \
                             the users named in the settings are created";

/// The file. All changes to the users of an [`AccessControl`] go through it.
pub(crate) struct UserFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The users from the settings and `plain_acl.yml`, until the group is known to have them.
    initial: Mutex<Users>,
    /// Whether the active users differ from the file. Locked while they change.
    is_unsaved: Mutex<bool>,
}

impl UserFile {
    /// Loads the users, if this broker manages any. Does not modify the disk.
    pub(crate) fn open(
        settings: &BrokerSettings,
        disk: Arc<dyn Disk>,
        now_ms: i64,
    ) -> Result<(UserFile, Option<Users>), AclError> {
        let path = Path::new(&settings.store.store_path_root_dir).join("config").join("auth.json");
        let read_both = || Ok::<_, AclError>((read(settings, &*disk, &path)?, initial(settings, now_ms)?));
        let (users, initial) = match settings.auth.keeps_users().then(read_both).transpose() {
            Ok(both) => both.unzip(),
            Err(error) if settings.auth.authentication_enabled => return Err(error),
            Err(error) => {
                tracing::warn!(target: TERMINAL, "cannot load the users; a proxy that needs them will reject all clients: {error}");
                (None, None)
            }
        };
        Ok((UserFile { disk, path, initial: initial.unwrap_or_default().into(), is_unsaved: Mutex::new(false) }, users))
    }

    /// Applies an administrator's change: first on disk, then in memory, or not at all.
    pub(crate) fn change(
        &self,
        control: &AccessControl,
        change: impl FnOnce(&mut Users) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut is_unsaved = self.is_unsaved.lock();
        let mut users = Arc::unwrap_or_clone(control.users().unwrap_or_default());
        change(&mut users)?;
        self.write(&users)
            .map_err(|error| Failure::system(format!("cannot write config/auth.json: {error}; nothing was changed")))?;
        *is_unsaved = false;
        control.replace_users(users);
        Ok(())
    }

    /// Creates any missing users that the settings name.
    pub(crate) fn add_initial(&self, control: &AccessControl) {
        let initial = self.initial.lock().clone();
        self.follow(control, |users| users.add_missing(&initial));
    }

    /// Called when the active users are those of the group. If they include the initial users, the initial
    /// users are forgotten: an election must not restore a user that is deleted later.
    pub(crate) fn note_initial(&self, control: &AccessControl) {
        let (mut initial, users) = (self.initial.lock(), control.users().unwrap_or_default());
        if initial.users().all(|user| users.user(&user.username).is_some()) {
            *initial = Users::default();
        }
    }

    /// Applies a change that was decided elsewhere. It takes effect even if the disk is full; the next call retries the
    /// write.
    pub(crate) fn follow(&self, control: &AccessControl, change: impl FnOnce(&mut Users)) {
        let mut is_unsaved = self.is_unsaved.lock();
        let Some(before) = control.users() else { return };
        let mut users = Users::clone(&before);
        change(&mut users);
        if users == *before && !*is_unsaved {
            return;
        }
        let written = self.write(&users);
        if let (Err(error), false) = (&written, *is_unsaved) {
            tracing::warn!(%error, "cannot write the changed users and policies to config/auth.json");
        }
        *is_unsaved = written.is_err();
        control.replace_users(users);
    }

    /// Saves the local users `own` to `auth.json.replaced` if `new` lacks some of them. A master that has lost its
    /// store has no users.
    pub(crate) fn back_up_replaced(&self, own: &Users, new: &Users) {
        let count = own.users().filter(|user| new.user(&user.username).is_none()).count();
        if count == 0 {
            return;
        }
        let path = self.path.with_added_extension("replaced");
        match serde_json::to_vec_pretty(own)
            .map_err(io::Error::from)
            .and_then(|text| self.disk.replace_private(&path, &text))
        {
            Ok(()) => tracing::warn!(count, backup = %path.display(), "removing users that the master does not have"),
            Err(error) => {
                tracing::warn!(count, %error, "removing users that the master does not have; cannot back them up")
            }
        }
    }

    /// When the users last changed.
    pub(crate) fn changed_ms(&self) -> io::Result<i64> {
        self.disk.modified_ms(&self.path)
    }

    fn write(&self, users: &Users) -> io::Result<()> {
        let text = serde_json::to_vec_pretty(users)?;
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the file would exceed {FILE_BYTES_MAX} bytes; use prefixes to name resources"
            )));
        }
        self.disk.replace_private(&self.path, &text)
    }
}

fn read(settings: &BrokerSettings, disk: &dyn Disk, path: &Path) -> Result<Users, AclError> {
    let rocksdb = path.with_file_name("users");
    match disk.read(path, FILE_BYTES_MAX) {
        Ok(text) => serde_json::from_slice(&raptormq_config::text::to_utf8(&text))
            .map_err(|error| AclError::Content { path: path.into(), reason: format!("{error}; {HOW_TO_REPAIR}") }),
        Err(source) if source.kind() != ErrorKind::NotFound => Err(AclError::File { path: path.into(), source }),
        Err(_) if disk.list(&rocksdb).is_ok_and(|files| files.is_empty()) => Ok(Users::default()),
        Err(_) => {
            let reason = format!(
                "users and policies are in RocksDB; nothing was changed. To convert them, run `{}`, or copy them from the \
                 running RocketMQ with `mqadmin copyUser` and `copyAcl`. To discard them, write {{\"users\":[]}} into \
                 config/auth.json",
                import_command(settings)
            );
            Err(AclError::Content { path: rocksdb, reason })
        }
    }
}

fn initial(settings: &BrokerSettings, now_ms: i64) -> Result<Users, AclError> {
    let bad = |reason| AclError::Content { path: "the broker's settings".into(), reason };
    let mut users = Users::of_settings(&settings.auth).map_err(|error| bad(error.to_string()))?;
    if settings.auth.migrate_auth_from_v1_enabled {
        let home = &settings.broker.rocketmq_home;
        if home.is_empty() {
            return Err(bad(
                "migrateAuthFromV1Enabled=true needs ROCKETMQ_HOME or rocketmqHome, for conf/plain_acl.yml".into(),
            ));
        }
        let rules = PlainAcl::open(home.as_ref(), settings.broker.plain_acl_file.as_ref(), now_ms)?.rules();
        tracing::warn!(
            target: TERMINAL,
            "every start creates users for the {} accounts in {home}/conf, even if the user was deleted, and without \
             their address whitelists; remove migrateAuthFromV1Enabled once the users exist",
            rules.configs.len()
        );
        users.add_missing(&Users::of_accounts(&rules));
    }
    Ok(users)
}
