//! The broker's work in each role that an election assigns to it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raptormq_controller::{Epoch, Role};
use raptormq_leadership::machine::{Claim, Event, Objection, Source};
use raptormq_remoting::Client;
use raptormq_replication::while_in_role;
use raptormq_store::{Store, Term};
use tokio::time::sleep;

use super::context::Context;
use super::{master_users, metadata_writer, missing_snapshot, rocketmq_master};
use crate::cluster::{bucket_master, owner, rocksdb_master, snapshot};
use crate::core::quorum::{Destination, Quorum};
use crate::metadata::names;

/// Pause after the metadata could not be read.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// How often a slave reads new metadata while the log grows.
const READ_INTERVAL: Duration = Duration::from_millis(100);
/// How often to check whether the store has begun a term, which takes one sync.
const TERM_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How often a new master checks its disk while it waits for the confirmation of its metadata.
const FULL_DISK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the role changes until the future is dropped.
pub(super) async fn run(context: &Context, client: &Client) {
    let Context { cluster, elected } = context;
    let mut roles = elected.elector.role();
    loop {
        let role = roles.borrow_and_update().clone();
        let continues = while_in_role(&mut roles, &role, act(context, client, &role)).await;

        elected.master.hold();
        // A log that has diverged from the last master's may match the next master's.
        cluster.configured.end_wait();
        if !cluster.core.is_slave() {
            context.demote();
        }
        if !continues {
            return;
        }
    }
}

/// Does the work of a role. Never returns.
async fn act(context: &Context, client: &Client, role: &Role) {
    match role {
        Role::Master { epoch, .. } => lead(context, client, *epoch).await,
        Role::Slave { epoch, master_address, .. } => follow(context, client, *epoch, master_address).await,
        Role::None => {}
    }
    std::future::pending().await
}

impl Context {
    fn demote(&self) {
        // A broker gets its id before its first role.
        if let Some(id) = self.elected.elector.slave_id() {
            owner::report(&self.cluster, Event::Follow(id));
        }
    }

    /// Registers in the role that the broker has now. Name servers prefer the master of the higher epoch.
    fn register(&self, epoch: Epoch) {
        self.cluster.core.topics.set_state_version(epoch.into());
        self.cluster.registrar.topics_changed();
        self.cluster.core.members.set_online();
    }
}

async fn lead(context: &Context, client: &Client, epoch: Epoch) {
    let term = begun(&context.cluster.core.store, epoch).await;
    if let Err(error) = serve(context, client, &term).await
        && !term.is_over()
    {
        tracing::warn!(target: raptormq_config::TERMINAL, "this broker cannot be the master: cannot read its metadata: {error}");
        // Pause first, because this broker may be elected again at once.
        sleep(FAILURE_PAUSE).await;
        context.elected.elector.resign(epoch);
    }
}

/// Waits until the store has begun the term of this epoch.
async fn begun(store: &Store, epoch: Epoch) -> Arc<Term> {
    loop {
        match store.term() {
            Some(term) if term.epoch == epoch => return term,
            _ => sleep(TERM_POLL_INTERVAL).await,
        }
    }
}

/// Loads the metadata, and serves clients once a quorum has everything from earlier terms.
async fn serve(context: &Context, client: &Client, term: &Arc<Term>) -> io::Result<()> {
    let Context { cluster, elected } = context;
    let epoch = term.epoch;
    let own_term = Arc::clone(term);
    let quorum = Arc::new(Quorum::new(Arc::clone(term), elected.master.destination.clone()));

    // Skip the wait if the journal is empty: the first master must write its topics at once, because a successor that
    // has its messages needs them.
    let journal_queue = cluster.core.store.queue(names::METADATA_TOPIC, names::JOURNAL_QUEUE_ID);
    if journal_queue.is_some_and(|queue| queue.max_offset() > 0) {
        term.confirmed().reached(term.start).await.map_err(io::Error::other)?;
    }
    missing_snapshot::wait_for_better_master(context).await;
    let taken = context
        .blocking(move |context, journal| {
            journal.take_over(context.cluster.tables(), &context.elected.floor, &own_term)
        })
        .await;
    cluster.table_copies.record_journal(taken)?;
    master_users::end(context).await?;

    // The bucket is checked before anything is appended, so that a log which is behind the bucket can still catch up
    // with it.
    let _candidate = Candidate::new(context, epoch);
    if !bucket_master::admit_elected(cluster).await {
        elected.elector.resign(epoch);
        return Ok(());
    }

    // A master with a full disk still serves consumers, and writes its metadata later. Its slaves may be too full to
    // confirm what it has appended.
    tokio::select! {
        biased;
        _ = metadata_writer::write_changes(&quorum, context) => {}
        () = until_unwritable(&cluster.core.store) => {}
    }
    term.confirmed().reached(term.start).await.map_err(io::Error::other)?;
    snapshot::before_promotion(cluster, client).await;
    rocksdb_master::report(cluster, false);

    // No name server may see the id 0 with an earlier epoch.
    cluster.core.topics.set_state_version(epoch.into());
    owner::begin_elected(cluster, &quorum);
    context.register(epoch);
    tracing::info!(epoch, "this broker is the master");
    elected.elector.ready(epoch);

    tokio::join!(
        accept_while_allowed(context),
        metadata_writer::run(&quorum, context),
        bucket_master::until_behind(cluster)
    );
    Ok(())
}

/// An elected broker's claim, which ends if this is dropped before the broker has become the master.
struct Candidate<'a>(&'a Context);

impl Candidate<'_> {
    fn new(context: &Context, epoch: Epoch) -> Candidate<'_> {
        owner::report(&context.cluster, Event::Claim(Claim::Elected(epoch)));
        Candidate(context)
    }
}

impl Drop for Candidate<'_> {
    fn drop(&mut self) {
        if self.0.cluster.core.is_slave() {
            self.0.demote();
        }
    }
}

async fn until_unwritable(store: &Store) {
    loop {
        sleep(FULL_DISK_POLL_INTERVAL).await;
        if !store.is_writeable() {
            return;
        }
    }
}

/// Accepts messages while the master is in contact with a quorum and is not handing over its role.
async fn accept_while_allowed(context: &Context) {
    let Context { cluster, elected } = context;
    let mut roles = elected.elector.role();
    loop {
        let role = roles.borrow_and_update().clone();
        match role {
            Role::Master { is_accepting: true, .. } => {
                owner::withdraw(cluster, Source::Elector);
                // A pause for the other side may continue.
                if cluster.core.role.is_writable() {
                    elected.master.aim(Destination::Master(cluster.registrar.broker_addr()));
                }
            }
            // Half a second of silence costs a DLedger master its majority, and a busy machine can cause that.
            Role::Master { is_handing_over: false, .. } if cluster.controlled().is_none() => {
                elected.master.hold_for_majority();
                owner::object(cluster, Source::Elector, Objection::Pausing);
                tokio::select! {
                    biased;
                    Ok(()) = roles.changed() => continue,
                    _ = elected.master.wait() => elected.master.aim(Destination::Nowhere),
                }
            }
            Role::Master { is_handing_over: false, .. } => {
                elected.master.aim(Destination::Nowhere);
                owner::object(cluster, Source::Elector, Objection::Pausing);
            }
            _ => {
                elected.master.hold_for_handover(cluster.controlled().is_some());
                owner::object(cluster, Source::Elector, Objection::Pausing);
            }
        }

        if roles.changed().await.is_err() {
            return;
        }
    }
}

async fn follow(context: &Context, client: &Client, epoch: Epoch, master_address: &str) {
    context.demote();
    context.cluster.registrar.set_master(&context.cluster.following, master_address, "");
    context.register(epoch);
    if !context.cluster.core.standby.is_standby() {
        context.elected.master.aim(Destination::Master(master_address.to_owned()));
    }
    tracing::info!(epoch, master = master_address, "this broker is a slave");

    tokio::select! {
        biased;
        () = rocketmq_master::located(context, epoch) => {
            // The job can only fail if the broker is stopping.
            let _ = master_users::end(context).await;
            rocketmq_master::copy_tables(context, client).await;
        }
        never = master_users::use_while_behind(context, client, master_address) => match never {},
        () = follow_journal(context) => {}
        () = missing_snapshot::request_replacements(context, client, master_address) => {}
    }
}

async fn follow_journal(context: &Context) {
    let Some(confirmed) = context.cluster.core.store.confirmed() else { return };
    loop {
        let seen = confirmed.value();
        let taken = context.catch_up().await;
        if let Err(error) = context.cluster.table_copies.record_journal(taken) {
            tracing::warn!(%error, "cannot read the master's topics, groups and offsets; retrying");
            sleep(FAILURE_PAUSE).await;
            continue;
        }

        sleep(READ_INTERVAL).await;
        if confirmed.reached(seen + 1).await.is_err() {
            return;
        }
    }
}
