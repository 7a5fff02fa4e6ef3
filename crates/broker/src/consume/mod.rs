//! What lives as long as consumers are connected: [`clients`], their queue [`locks`], their long polling ([`hold`]).
//! [`filter`] says which messages a group wants, [`readers`] fetch them from the disk, [`recreated`] rewinds it.
//! May use `Broker`, `metadata` and `request`, and `handle::pull`, whose requests it answers later.

pub(crate) mod clients;
pub(crate) mod filter;
pub(crate) mod hold;
pub(crate) mod locks;
pub(crate) mod readers;
pub(crate) mod recreated;
