//! Starts and stops the HTTP server and the periodic export.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::options::ExporterType;
use crate::push::Push;
use crate::server::Server;
use crate::source::Sources;
use crate::{Options, Snapshot, Source, StartError};

/// Serves or sends the metrics of its sources until it is dropped. The default one does nothing and has no thread.
pub struct Exporter {
    sources: Arc<Sources>,
    local_addr: Option<SocketAddr>,
    /// The thread exits when the sender is dropped.
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Exporter {
    /// Opens the HTTP port and starts the periodic export, each only if the options enable it.
    pub fn start(options: Options) -> Result<Exporter, StartError> {
        let kind = options.parse_type()?;
        let empty = Snapshot::new(options.parse_labels(kind)?, options.series_max);
        let sources = Arc::new(Sources::new(options.scope, empty));
        let push = Push::new(&options, kind)?;
        let has_page = kind == ExporterType::Prom;
        let listener = (has_page || options.serves_health).then(|| listen(&options)).transpose()?;
        if push.is_none() && listener.is_none() {
            return Ok(Exporter::default());
        }
        let local_addr = listener.as_ref().and_then(|listener| listener.local_addr().ok());
        let thread = spawn(|runtime| {
            if let Some(listener) = listener {
                listener.set_nonblocking(true)?;
                runtime.spawn(
                    Server::new(Arc::clone(&sources), has_page).run(listener.try_into()?, options.perimeter.clone()),
                );
            }
            if let Some(push) = push {
                runtime.spawn(push.run(Arc::clone(&sources)));
            }
            Ok(())
        });
        Ok(Exporter { sources, local_addr, thread: Some(thread.map_err(StartError::Thread)?) })
    }

    /// Validates the options without opening a port or starting a thread.
    ///
    /// # Errors
    /// A value with which [`Exporter::start`] would fail.
    pub fn check(options: &Options) -> Result<(), StartError> {
        let kind = options.parse_type()?;
        options.parse_labels(kind)?;
        Push::new(options, kind).map(drop)
    }

    /// Adds a source. The server reports that it is not ready until it has one.
    pub fn add(&self, source: Arc<dyn Source>) {
        self.sources.add(source);
    }

    /// The address of the HTTP port, if it is open.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.local_addr
    }
}

impl Default for Exporter {
    fn default() -> Exporter {
        let sources = Arc::new(Sources::new("", Snapshot::new(BTreeMap::new(), 0)));
        Exporter { sources, local_addr: None, thread: None }
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.thread.take() else { return };
        drop(stop);
        if thread.join().is_err() {
            tracing::error!("the metrics thread panicked");
        }
    }
}

fn listen(options: &Options) -> Result<TcpListener, StartError> {
    let host = match options.host.trim().trim_matches(['[', ']']) {
        "" => "0.0.0.0",
        host => host,
    };
    let listen_error = |error| StartError::Listen { address: format!("{host}:{}", options.port), error };
    TcpListener::bind((host, options.port)).map_err(listen_error)
}

/// Runs the tasks that `prepare` spawns on a new thread.
fn spawn(prepare: impl FnOnce(&Runtime) -> io::Result<()>) -> io::Result<(oneshot::Sender<()>, JoinHandle<()>)> {
    let runtime =
        Builder::new_current_thread().enable_all().max_blocking_threads(1).thread_name("metrics-collect").build()?;
    {
        let _context = runtime.enter();
        prepare(&runtime)?;
    }
    let (stop, stopped) = oneshot::channel();
    let thread = std::thread::Builder::new().name("metrics".to_owned()).spawn(move || {
        // Returns when the sender is dropped; no value is ever sent.
        let _ = runtime.block_on(stopped);
        // Do not wait for a collection, which may be blocked on disk I/O.
        runtime.shutdown_background();
    })?;
    Ok((stop, thread))
}
