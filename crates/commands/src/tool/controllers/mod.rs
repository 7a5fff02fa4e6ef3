//! `raptormq controllers`: the operations on a group of controllers that `mqadmin` has no command for.
//!
//! [`status`] prints the group. [`export`] reads the broker groups of any controllers, and [`import`] gives them to
//! RaptorMQ's after [`verify`] has compared them with the running brokers. [`forget`] removes stopped brokers.

mod export;
mod forget;
mod import;
mod status;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use raptormq_client::{Admin, ControllerAdmin};
use raptormq_operations::cluster::{Cluster, Focus};

use self::export::{Selection, State};
use super::account::{self, AccountOption};
use super::context::choice::CONTROLLERS_ID;
use crate::argv::Invocation;

/// The timeout for a change of the members, which includes copying the state to a new one.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Shows and changes a group of controllers. For elections and settings, see `mqadmin`.
#[derive(clap::Parser)]
#[command(after_help = "Example:\n  raptormq controllers status -a 10.0.0.1:9878")]
enum Options {
    /// Show the controllers, the broker groups and the recent elections. Exits with 1 if there is no leader
    #[command(after_help = "Example:\n  raptormq controllers status -a 10.0.0.1:9878")]
    Status {
        /// Controllers, separated by semicolons; one member of the group is enough [default: those of the brokers]
        #[arg(id = CONTROLLERS_ID, short = 'a', long = "controllerAddress", value_name = "HOST:PORT")]
        controllers: Option<String>,
        #[command(flatten)]
        cluster: ClusterOptions,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Save the broker groups that RocketMQ's or RaptorMQ's controllers manage to a file
    #[command(after_help = "Example:\n  raptormq controllers export -a 10.0.0.1:9878 -n 10.0.0.1:9876 -o groups.json")]
    Export {
        #[command(flatten)]
        connection: Connection,
        #[command(flatten)]
        selection: Selection,
        /// The file to write
        #[arg(short, long, value_name = "FILE")]
        output: PathBuf,
    },
    /// Give RaptorMQ's controllers the broker groups of other controllers, so that no broker needs a restart
    #[command(after_help = "Example:\n  raptormq controllers import -a 10.0.0.2:9878 --file groups.json --dry-run")]
    Import {
        #[command(flatten)]
        connection: Connection,
        #[command(flatten)]
        options: import::Options,
    },
    /// Add a controller to the group. Start it first, with all members and itself in its file
    #[command(after_help = "Example:\n  raptormq controllers add -a 10.0.0.1:9878 --id n3 --address 10.0.0.4:9878")]
    Add {
        #[command(flatten)]
        connection: Connection,
        /// Its controllerDLegerSelfId or jRaftServerId
        #[arg(long)]
        id: String,
        /// The address at which brokers reach it
        #[arg(long, value_name = "HOST:PORT")]
        address: String,
        /// With controllerType=jRaft, the address at which the other controllers reach it [default: its id]
        #[arg(long, value_name = "HOST:PORT")]
        peer_address: Option<String>,
    },
    /// Remove a controller from the group
    #[command(after_help = "Example:\n  raptormq controllers remove -a 10.0.0.1:9878 --id n3")]
    Remove {
        #[command(flatten)]
        connection: Connection,
        /// Its controllerDLegerSelfId or jRaftServerId
        #[arg(long)]
        id: String,
    },
    /// Remove a stopped replica from its broker group, or a whole stopped group. Deletes no store
    #[command(after_help = "Example:\n  raptormq controllers forget broker-a --id 3 -a 10.0.0.1:9878")]
    Forget {
        #[command(flatten)]
        connection: Connection,
        #[command(flatten)]
        options: forget::Options,
    },
}

/// The options of a subcommand that must be told its controllers.
#[derive(clap::Args)]
struct Connection {
    /// Controllers, separated by semicolons; one member of the group is enough
    #[arg(id = CONTROLLERS_ID, short = 'a', long = "controllerAddress", value_name = "HOST:PORT")]
    controllers: String,
    #[command(flatten)]
    cluster: ClusterOptions,
}

/// The options that every subcommand has.
#[derive(clap::Args)]
struct ClusterOptions {
    /// Name servers, separated by semicolons. They list the broker groups, which RocketMQ's controllers do not [default:
    /// NAMESRV_ADDR]
    #[arg(short = 'n', long = "namesrvAddr", value_name = "HOST:PORT", value_parser = super::connection::addresses)]
    namesrv_addr: Option<String>,
    #[command(flatten)]
    account: AccountOption,
}

pub(crate) fn run(invocation: Invocation) -> ExitCode {
    let options: Options = match super::options(&invocation) {
        Ok(options) => options,
        Err(status) => return status,
    };
    super::run_to_end(&invocation.program, async {
        let (addresses, cluster) = match &options {
            Options::Status { controllers, cluster, .. } => (controllers.clone(), cluster),
            Options::Export { connection, .. }
            | Options::Import { connection, .. }
            | Options::Add { connection, .. }
            | Options::Remove { connection, .. }
            | Options::Forget { connection, .. } => (Some(connection.controllers.clone()), &connection.cluster),
        };
        let builder = super::client_or(cluster.namesrv_addr.as_deref(), &invocation, "");
        let client = cluster.account.find(&invocation)?.connect(builder.lazy(), &invocation).await?;

        let admin = client.admin();
        let outcome = async {
            let addresses = match addresses {
                Some(addresses) => addresses,
                None => controllers_of_brokers(&admin).await?,
            };
            execute(&admin, &addresses, &options).await
        };
        let outcome = outcome.await;
        client.shutdown().await;
        outcome.map(|()| ExitCode::SUCCESS).map_err(account::explain)
    })
}

/// The addresses of the controllers that the registered brokers use.
async fn controllers_of_brokers(admin: &Admin) -> anyhow::Result<String> {
    admin
        .cluster_info()
        .await
        .map_err(|error| anyhow!("cannot find the controllers: {}; name them with -a", error.text()))?;
    let snapshot = Cluster::of_command(admin).snapshot_of(Focus::servers()).await;

    let mut lists = Vec::new();
    for group in &snapshot.controllers {
        lists.push(Vec::from_iter(group.members.iter().map(|member| member.address.as_str())).join(";"));
    }
    match lists.as_slice() {
        [] => bail!("no broker that responds is in controller mode; name the controllers with -a"),
        [list] => Ok(list.clone()),
        _ => bail!("the brokers use several groups of controllers; choose one with -a: {}", lists.join(", ")),
    }
}

async fn execute(admin: &Admin, addresses: &str, options: &Options) -> anyhow::Result<()> {
    let controllers = admin.controllers(addresses);
    let patient = admin.with_timeout(CHANGE_TIMEOUT).controllers(addresses);
    match options {
        Options::Status { json, .. } => return status::print(admin, &controllers, *json).await,
        Options::Export { selection, output, .. } => {
            let state = State::read(admin, &controllers, selection).await?;
            state.save(output)?;
            state.groups.iter().for_each(|group| say!("{}", status::summary(group)));
            say!(
                "saved to {}; stop these controllers now, because later changes are not in the file",
                output.display()
            );
        }
        Options::Import { options, .. } => {
            require_raptormq(&controllers, "import a state; name them with --from, and RaptorMQ's with -a").await?;
            import::run(admin, &controllers, options).await?;
        }
        Options::Add { id, address, peer_address, .. } => {
            require_raptormq(&controllers, "change their members").await?;
            patient.add_peer(id, address, peer_address.as_deref()).await?;
            say!("added {id}; add it to the file of each controller, and {address} to controllerAddr of each broker");
        }
        Options::Remove { id, .. } => {
            require_raptormq(&controllers, "change their members").await?;
            patient.remove_peer(id).await?;
            say!(
                "removed {id}; stop it, and remove it from the file of each controller and from controllerAddr of each broker"
            );
        }
        Options::Forget { options, .. } => {
            require_raptormq(&controllers, "forget brokers safely; use mqadmin cleanBrokerMetadata").await?;
            forget::run(&controllers, options).await?;
        }
    }
    Ok(())
}

async fn require_raptormq(controllers: &ControllerAdmin, action: &str) -> anyhow::Result<()> {
    let (is_raptormq, addresses) = (controllers.metadata().await?.raptormq_version.is_some(), controllers.addresses());
    ensure!(is_raptormq, "{} are RocketMQ's controllers, which cannot {action}", addresses.join(";"));
    Ok(())
}
