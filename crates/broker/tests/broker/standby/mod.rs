//! A group with standbys on another side. The succession test checks every kind of state across these procedures.

mod detach;
mod failover;
mod following;
mod former_master;
mod group_id;
pub(crate) mod groups;
mod isolation;
mod metrics;
mod mishaps;
pub(crate) mod operator;
mod rejoin;
mod safeguards;
pub(crate) mod sides;
mod switch;
