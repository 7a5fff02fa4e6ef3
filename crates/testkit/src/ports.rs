//! Ports that nobody uses.
//!
//! A port must stay free until its server listens, and while that is restarted. So ports lie below those that Linux gives
//! to connections, which begin at 32768, and a process reserves them in blocks: it holds the UDP port of a block's first
//! number until it ends, and other test processes pass that block over.

use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;

/// A broker's ports: its own, two below for VIP clients, one above for slaves.
const STRIDE: u16 = 4;
/// Ports that are reserved at once.
const BLOCK: u16 = 10 * STRIDE;

/// The ports of a standalone without an offset.
const NAMESRV_PORT: u16 = 9_876;
const BROKER_PORT: u16 = 10_911;

/// A port for a broker, whose neighbours two below and one above are free, too. No other call gets it, in this process
/// or another, as long as this one runs.
///
/// # Panics
/// All are taken, which a machine that runs tests never is.
pub fn free_broker_port() -> u16 {
    static BROKERS: Mutex<Ports> = Mutex::new(Ports::new(20_000..32_000));
    BROKERS.lock().deal()
}

/// An offset for `raptormq standalone -o`, with which the name server's and the broker's ports are free.
///
/// # Panics
/// All are taken.
pub fn free_port_offset() -> u16 {
    // Shorter than the distance between a broker and its name server, so that no name server falls into it.
    static STANDALONES: Mutex<Ports> = Mutex::new(Ports::new(19_000..20_000));
    loop {
        let offset = STANDALONES.lock().deal() - BROKER_PORT;
        if is_free(NAMESRV_PORT + offset) {
            return offset;
        }
    }
}

/// A range of ports, and what this process has of it.
struct Ports {
    range: Range<u16>,
    /// What is left of the last block.
    left: Range<u16>,
    reservations: Vec<UdpSocket>,
}

impl Ports {
    const fn new(range: Range<u16>) -> Ports {
        Ports { range, left: 0..0, reservations: Vec::new() }
    }

    fn deal(&mut self) -> u16 {
        loop {
            if self.left.is_empty() {
                self.reserve();
            }
            let port = self.left.start + 2;
            self.left.start += STRIDE;
            if [port - 2, port, port + 1].into_iter().all(is_free) {
                return port;
            }
        }
    }

    fn reserve(&mut self) {
        let blocks = self.range.clone().step_by(BLOCK.into());
        // Processes begin at different places: what a killed one left running may still call its old ports.
        let count = blocks.len();
        for first in blocks.cycle().skip(std::process::id() as usize % count).take(count) {
            if let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                self.reservations.push(reservation);
                self.left = first..first + BLOCK;
                return;
            }
        }
        panic!("no free port in {:?}", self.range);
    }
}

/// Whether nobody listens on a port of this machine.
///
/// Asked by a connection. A listener made for the question could live on for a moment after it was closed: in a process
/// that another thread is just starting, which has everything that was open here until its program is loaded.
pub fn is_free(port: u16) -> bool {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn two_that_deal_from_one_range_share_no_port_although_nobody_listens() {
        let mut both = [(); 2].map(|()| Ports::new(20_000..32_000));
        let dealt: std::collections::BTreeSet<u16> = (0..50).map(|turn| both[turn % 2].deal()).collect();
        assert_eq!(dealt.len(), 50);
    }

    #[test]
    fn ports_lie_apart_and_occupied_neighbours_are_passed_over() {
        let first = free_broker_port();
        let next = first + STRIDE;
        // The next one loses its VIP port. Another test may have been dealt it already; then this holds as well.
        let _taken = TcpListener::bind(("0.0.0.0", next - 2));
        let dealt: Vec<u16> = (0..10).map(|_| free_broker_port()).collect();
        assert!(!dealt.contains(&next) && !dealt.contains(&first), "{next} in {dealt:?}");
        assert!(dealt.windows(2).all(|pair| pair[0].abs_diff(pair[1]) >= STRIDE), "{dealt:?}");
    }
}
