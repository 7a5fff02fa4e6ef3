//! An agent on a real machine: its connections, its files and its thread.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use raptormq_config::replacement;
use raptormq_remoting::{CallError, Client, Request, Response};
use tokio::sync::oneshot;

use super::addresses::{self, CONTROLLERS_MAX};
use super::identity::{Identity, IdentityFile, IdentityFiles};
use super::{Agent, AgentOptions, Platform};
use crate::dledger::random;
use crate::{BoxFuture, Error, Host, Running};

/// An identity file has three names and a number.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// The shortest silence after which a connection is closed. It is long because closing starts an election.
const SILENCE_MIN: Duration = Duration::from_secs(4);
/// The timeout for a DNS lookup of `controllerAddr`.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// An agent that has read its identity, and does not run yet.
pub struct BoundAgent {
    agent: Agent,
    system: System,
}

/// Whether [`BoundAgent::new`] would accept the names and the identity file. Changes nothing.
pub fn check_identity(path: &Path, cluster_name: &str, broker_name: &str) -> Result<(), Error> {
    Identity::parse(&read_files(path)?, path, cluster_name, broker_name).map(drop)
}

impl BoundAgent {
    /// Reads the identity files and creates the agent.
    ///
    /// `client` signs requests and has the TLS settings. Nothing else may use that client, so that its connections run
    /// on the agent's thread. `addresses` returns the current `controllerAddr`. With `by_dns_lookup`, each host name in
    /// that value stands for all of its IP addresses.
    pub fn new(
        options: AgentOptions,
        client: Client,
        addresses: Box<dyn Fn() -> String + Send + Sync>,
        by_dns_lookup: bool,
    ) -> Result<BoundAgent, Error> {
        addresses::parse(&addresses())?;

        let identity_path = options.identity_path.clone();
        let silence_max = options.heartbeat_timeout.max(SILENCE_MIN);
        let files = read_files(&identity_path)?;
        let boot = u64::from_be_bytes(random()?);
        let agent = Agent::new(options, &files, boot)?;
        Ok(BoundAgent { agent, system: System { client, addresses, by_dns_lookup, identity_path, silence_max } })
    }

    /// A handle on the agent.
    pub fn agent(&self) -> Agent {
        self.agent.clone()
    }

    /// Runs the agent on a thread of its own, so that neither load nor a slow disk delays a heartbeat. Set
    /// `defers_first_election` if the group has a master that does not use these controllers yet.
    pub fn start(self, host: Arc<dyn Host>, defers_first_election: bool) -> Result<Running, Error> {
        let mut running = Running::new();
        running.spawn("broker-agent", self.agent.run(Arc::new(self.system), host, defers_first_election))?;
        Ok(running)
    }
}

struct System {
    client: Client,
    addresses: Box<dyn Fn() -> String + Send + Sync>,
    by_dns_lookup: bool,
    identity_path: PathBuf,
    silence_max: Duration,
}

impl Platform for System {
    fn controllers(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        Box::pin(async {
            let names = addresses::parse(&(self.addresses)()).map_err(|error| error.to_string())?;
            if self.by_dns_lookup { look_up(&names).await } else { Ok(names) }
        })
    }

    fn call<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Response, CallError>> {
        Box::pin(self.client.call(address, request, self.silence_max))
    }

    fn disconnect(&self, address: &str) {
        if let Some(connection) = self.client.connection(address) {
            connection.close("this broker must not be elected");
        }
    }

    fn write(&self, file: IdentityFile, content: Option<String>) -> BoxFuture<'_, io::Result<()>> {
        let path = file.path(&self.identity_path);
        Box::pin(async {
            let (done, written) = oneshot::channel();
            thread::Builder::new().name("broker-identity".to_owned()).spawn(move || {
                let result = write(&path, content.as_deref());
                // The agent may have stopped meanwhile.
                let _ = done.send(result);
            })?;
            written.await.map_err(io::Error::other)?
        })
    }

    fn now_ms(&self) -> i64 {
        SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64)
    }
}

/// Resolves the names concurrently. Fails only if no name can be resolved.
async fn look_up(names: &[String]) -> Result<Vec<String>, String> {
    let mut lookups = Vec::new();
    for name in names {
        lookups.push(resolve(name));
    }
    let results = futures_util::future::join_all(lookups).await;

    let addresses = results.iter().flatten().flatten();
    let found: Vec<_> = addresses.take(CONTROLLERS_MAX).map(ToString::to_string).collect();
    match results.into_iter().find_map(Result::err) {
        Some(error) if found.is_empty() => Err(format!("{error}; start the controllers, or correct controllerAddr")),
        _ => Ok(found),
    }
}

async fn resolve(name: &str) -> Result<Vec<SocketAddr>, String> {
    let resolved = tokio::time::timeout(LOOKUP_TIMEOUT, raptormq_remoting::resolve(name)).await;
    resolved.map_err(io::Error::from).flatten().map_err(|error| format!("cannot resolve {name}: {error}"))
}

fn read_files(identity_path: &Path) -> Result<IdentityFiles, Error> {
    let assigned = read_file(IdentityFile::Assigned.path(identity_path))?;
    let application = read_file(IdentityFile::Application.path(identity_path))?;
    let voters = read_file(IdentityFile::Voters.path(identity_path))?;
    Ok(IdentityFiles { assigned, application, voters })
}

/// A file that does not exist is read as empty.
fn read_file(path: PathBuf) -> Result<String, Error> {
    let mut content = Vec::new();
    match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::File { path, reason: format!("{error}; check storePathBrokerIdentity and its permissions") })
        }
        _ => Ok(String::from_utf8_lossy(&content).into_owned()),
    }
}

fn write(path: &Path, content: Option<&str>) -> io::Result<()> {
    if let Some(content) = content {
        if let Some(directory) = path.parent() {
            raptormq_config::private::create_directory(directory)?;
        }
        return replacement::replace(path, content.as_bytes());
    }

    if path.try_exists()? {
        fs::remove_file(path)?;
    }
    replacement::sync_directory_of(path)
}
