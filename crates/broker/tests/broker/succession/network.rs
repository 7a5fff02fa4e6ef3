//! The network between two machines, each of which runs a name server and a broker.
//!
//! The servers listen on 127.0.0.1. The other machine reaches each of them through a relay on the same port of
//! [`REMOTE_IP`]. A cut closes the relayed connections, so each name server forgets the other machine's broker, as it does
//! when a partition outlasts its timeout.

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(super) const REMOTE_IP: &str = "127.0.0.2";

/// The relays end when this is dropped.
pub(super) struct Network {
    is_up: watch::Sender<bool>,
}

impl Network {
    pub(super) fn new() -> Network {
        Network { is_up: watch::Sender::new(true) }
    }

    /// Makes a port reachable from the other machine, and returns the address to use there.
    pub(super) fn expose(&self, port: u16) -> String {
        let listener = std::net::TcpListener::bind((REMOTE_IP, port)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let is_up = self.is_up.subscribe();

        // The test's own thread blocks while a broker starts.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        std::thread::spawn(move || runtime.block_on(accept(listener, port, is_up)));
        format!("{REMOTE_IP}:{port}")
    }

    pub(super) fn cut(&self) {
        self.is_up.send_replace(false);
    }

    pub(super) fn heal(&self) {
        self.is_up.send_replace(true);
    }
}

async fn accept(listener: std::net::TcpListener, port: u16, is_up: watch::Receiver<bool>) {
    let listener = TcpListener::from_std(listener).unwrap();
    let mut until_dropped = is_up.clone();
    loop {
        tokio::select! {
            Ok((client, _)) = listener.accept() => drop(tokio::spawn(relay(client, port, is_up.clone()))),
            _ = until_dropped.wait_for(|_| false) => return,
        }
    }
}

async fn relay(mut client: TcpStream, port: u16, mut is_up: watch::Receiver<bool>) {
    let copying = async {
        let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        tokio::io::copy_bidirectional(&mut client, &mut server).await
    };
    tokio::select! {
        biased;
        _ = is_up.wait_for(|is_up| !is_up) => {}
        _ = copying => {}
    }
}
