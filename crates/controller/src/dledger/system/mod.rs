//! A member on a real machine: its port, its file and its threads.

mod check;
mod file;
mod tcp;

use std::path::Path;
use std::sync::Arc;

use self::file::Writer;
use crate::dledger::peer::hello::random;
use crate::{Error, Group, Host, Machine, Member, Options, Running, Tls};

/// A member that has its file and its port, and does not run yet.
pub struct Bound {
    member: Member,
    listener: std::net::TcpListener,
    writer: Writer,
}

/// A peer port that is opened before the store is recovered. The other members then see that this member is starting,
/// and do not create a group without it.
pub struct PeerPort(std::net::TcpListener);

impl PeerPort {
    /// `None` if the port cannot be opened at once. [`Bound::new`] waits for the port, and reports the cause.
    pub fn try_open(group: &Group) -> Option<PeerPort> {
        tcp::try_bind(group).map(PeerPort)
    }
}

impl Bound {
    /// Reads `raptormq.group` in the store's root, which the caller has locked, and binds the peer port. Blocks for up
    /// to a minute while an outgoing connection has that port.
    pub fn new(options: Options, root: &Path) -> Result<Bound, Error> {
        Bound::with_port(options, root, None)
    }

    /// Like [`Bound::new`], but uses `port` if it is already open.
    pub fn with_port(options: Options, root: &Path, port: Option<PeerPort>) -> Result<Bound, Error> {
        let path = root.join("raptormq.group");
        let unusable = |reason| Error::File { path: path.clone(), reason };
        let saved = file::read(&path).map_err(unusable)?;

        let (disk, writer) = file::writer(path.clone());
        let network = Arc::new(tcp::Tcp(options.resolve));
        let machine = Machine { network, disk, saved, boot: u64::from_be_bytes(random()?) };
        let member = Member::new(options, machine).map_err(unusable)?;
        if file::is_copy(&path) {
            tracing::warn!("the store is a copy, and may be out of date; this member joins when all the others are up");
            member.set_copied();
        }

        let listener = match port {
            Some(PeerPort(listener)) => listener,
            None => tcp::bind(member.group(), tcp::BIND_TIMEOUT)?,
        };
        Ok(Bound { member, listener, writer })
    }

    /// Negotiates TLS on all connections to and from the other members.
    #[must_use]
    pub fn with_tls(self, tls: Arc<dyn Tls>) -> Bound {
        self.member.set_tls(tls);
        self
    }

    /// Proves and requires inner credentials on all connections, unless the group has a secret.
    #[must_use]
    pub fn with_passwords(self, passwords: Arc<dyn crate::Passwords>) -> Bound {
        self.member.set_passwords(passwords);
        self
    }

    /// A handle on the member.
    pub fn member(&self) -> Member {
        self.member.clone()
    }

    /// Runs the member on threads of its own, so that neither load nor a slow disk delays a heartbeat.
    pub fn start(self, host: Arc<dyn Host>) -> Result<Running, Error> {
        let Bound { member, listener, writer } = self;
        let mut running = Running::new();
        running.spawn("broker-group", async move {
            match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => member.run(host, Box::new(listener)).await,
                Err(error) => host.warn(&Error::System(error).to_string()),
            }
        })?;
        running.spawn("broker-votes", writer.run())?;
        Ok(running)
    }
}
