//! The context of all handlers: options, settings, and a connection to each cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;
use raptormq_operations::bodies::FormatStore;
use raptormq_operations::dead_letters::MarkStore;
use raptormq_operations::failure::{Code, Result};
use raptormq_operations::files::worker::Worker;
use raptormq_operations::messages::export::ExportMemory;
use raptormq_operations::{Caller, NewClient};
use raptormq_remoting::{Gate, Passwords, Perimeter, RejectionLog, task};
use tokio::sync::Semaphore;

use crate::connection::{self, Connection};
use crate::files::history::History;
use crate::files::settings::Settings;
use crate::files::token;
use crate::files::users::User;
use crate::login::{self, Logins};
use crate::options::Options;
use crate::sampler;

/// The maximum number of concurrent searches and live tails.
const STREAMS_MAX: usize = 32;
/// The maximum number of concurrent changes.
const CHANGES_MAX: u32 = 64;

pub(crate) struct Console {
    pub(crate) options: Options,
    pub(crate) gate: Gate,
    /// What other accounts of this machine must present. `None` with a login, and with `--insecure`.
    pub(crate) token: Option<String>,
    pub(crate) logins: Logins,
    pub(crate) rejections: RejectionLog,
    pub(crate) formats: FormatStore,
    dead_letters: Arc<MarkStore>,
    pub(crate) files: Arc<Worker>,
    /// Runs CPU-intensive jobs.
    pub(crate) work: Worker,
    pub(crate) exports: ExportMemory,
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) changes: Arc<Semaphore>,
    state: Mutex<State>,
    /// Serializes changes to the settings.
    editing: Semaphore,
}

#[derive(Clone)]
struct State {
    settings: Arc<Settings>,
    /// Keyed by name server list.
    clusters: BTreeMap<String, Arc<Connection>>,
}

impl Console {
    pub(crate) async fn open(options: Options) -> anyhow::Result<Arc<Console>> {
        let directory = &options.data_dir;
        raptormq_config::private::create_directory(directory).with_context(|| {
            format!("cannot create the data directory {} (use --data-dir to choose another)", directory.display())
        })?;
        raptormq_config::private::close(directory);
        let settings = Settings::load(&options)?;
        let logins = Logins::new(&options)?;
        let formats = FormatStore::load(directory)?;
        let dead_letters = MarkStore::load(directory)?;
        let token = (!options.login_required && !options.insecure).then(|| token::load_or_create(directory));
        let console =
            Arc::new(Console { token, ..Console::new(options, settings.clone(), logins, formats, dead_letters)? });
        let state = console.connect(settings).await?;
        *console.state.lock() = state;
        if console.options.login_required {
            task::spawn(login::follow_users(console.clone()));
        }
        Ok(console)
    }

    fn new(
        options: Options,
        settings: Settings,
        logins: Logins,
        formats: FormatStore,
        dead_letters: MarkStore,
    ) -> anyhow::Result<Console> {
        let gate = Gate {
            perimeter: Perimeter::new(options.allowed_networks.clone(), &[]),
            passwords: Passwords::new(options.login_required, "--login"),
        };
        Ok(Console {
            options,
            gate,
            token: None,
            logins,
            rejections: RejectionLog::default(),
            formats,
            dead_letters: Arc::new(dead_letters),
            files: Arc::new(Worker::start("console-files")?),
            work: Worker::start("console-work")?,
            exports: ExportMemory::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            changes: Arc::new(Semaphore::new(CHANGES_MAX as usize)),
            state: Mutex::new(State { settings: Arc::new(settings), clusters: BTreeMap::new() }),
            editing: Semaphore::new(1),
        })
    }

    pub(crate) fn settings(&self) -> Arc<Settings> {
        self.state.lock().settings.clone()
    }

    /// The cluster of these name servers, or the current one.
    pub(crate) fn connection(&self, name_servers: Option<&str>) -> Result<Arc<Connection>> {
        let state = self.state.lock();
        let name = name_servers.unwrap_or(&state.settings.current);
        let error =
            || Code::NotFound.because(format!("ns: name servers {name} are not configured; add them on the OPS page"));
        state.clusters.get(name).cloned().ok_or_else(error)
    }

    /// The context of one user's operations on a cluster.
    pub(crate) fn context(
        self: &Arc<Self>,
        connection: &Connection,
        user: Option<Arc<User>>,
    ) -> raptormq_operations::Context {
        let console = self.clone();
        let name_servers = connection.cluster.name_servers.clone();
        let new_client: NewClient = Arc::new(move || {
            let settings = console.settings();
            let builder = connection::client(&console.options, &settings, &name_servers)?;
            Ok(if settings.use_vip_channel { builder.vip_channel() } else { builder })
        });

        raptormq_operations::Context {
            cluster: connection.cluster.clone(),
            caller: user.map(|user| user as Arc<dyn Caller>),
            formats: self.formats.current(),
            marks: self.dead_letters.clone(),
            files: self.files.clone(),
            trace_topic: self.options.trace_topic.clone(),
            new_client: Some(new_client),
        }
    }

    /// Validates and persists a change to the settings, and then applies it.
    pub(crate) async fn edit(self: &Arc<Self>, change: &(dyn Fn(&mut Settings) + Sync)) -> Result<()> {
        let _permit = self.editing.acquire().await;
        let mut settings = Settings::clone(&self.settings());
        change(&mut settings);
        let state = self.connect(settings).await?;
        let (settings, options) = (state.settings.clone(), self.options.clone());
        self.files.run(move || settings.save(&options)).await?;
        *self.state.lock() = state;
        Ok(())
    }

    /// Connects to the clusters in these settings. Unchanged clusters keep their connections.
    async fn connect(self: &Arc<Self>, mut settings: Settings) -> Result<State> {
        settings.normalize()?;
        let before = self.state.lock().clone();
        let mut clusters = BTreeMap::new();
        for name in &settings.name_servers {
            let history = match before.clusters.get(name) {
                Some(known) if before.settings.use_tls == settings.use_tls => {
                    clusters.insert(name.clone(), known.clone());
                    continue;
                }
                Some(known) => known.history.clone(),
                None => {
                    let (directory, name) = (self.options.data_dir.clone(), name.clone());
                    Arc::new(self.files.run(move || Ok(History::load(&directory, &name))).await?)
                }
            };
            let cluster = Arc::new(Connection::open(&self.options, &settings, name, history).await?);
            if self.options.collects {
                task::spawn(sampler::run(self.clone(), Arc::downgrade(&cluster)));
            }
            clusters.insert(name.clone(), cluster);
        }
        Ok(State { settings: Arc::new(settings), clusters })
    }

    /// Waits until in-flight changes have been written to the audit log.
    pub(crate) async fn finish_changes(&self) {
        if tokio::time::timeout(self.options.timeout, self.changes.acquire_many(CHANGES_MAX)).await.is_err() {
            tracing::warn!(
                "the console is stopping with a change in progress; the audit log will have no entry for it"
            );
        }
    }
}
