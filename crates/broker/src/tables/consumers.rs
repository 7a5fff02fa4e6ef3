//! How groups consume: their request modes, the locks of ordered consumption, and their filters.

use raptormq_protocol::body::MessageRequestModeSerializeWrapper;
use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::json;
use raptormq_remoting::Request;

use super::declaration::{Bucket, CustomFile, Declaration, File, Journal, OnDeletion, Periodic, Polling};
use super::peer::{Master, PeerError, TIMEOUT, body_of};
use super::rows::{RowAccess, decode, encode};
use super::{CopyError, State};
use crate::consume::locks;
use crate::core::Core;
use crate::metadata::persister::Table;
use crate::pop::order::OrderTable;

/// Whether a group pulls or pops.
pub(super) const REQUEST_MODES: Declaration = Declaration {
    name: "requestModes",
    file: File::Custom(CustomFile {
        id: Table::RequestModes,
        write: |state| state.core.persister.replace(Table::RequestModes, &state.core.request_modes.snapshot()),
        periodic: None,
        is_written_at_stop: true,
    }),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.core.request_modes.snapshot().message_request_mode_map),
        apply: |state, rows| {
            replace_modes(state.core, MessageRequestModeSerializeWrapper { message_request_mode_map: decode(rows)? });
            Ok(())
        },
        version: Some(|state| state.core.request_modes.version()),
        feed: None,
        is_handed_over: false,
        is_perishable: false,
    }),
    polling: Polling::Request(RequestCode::GET_ALL_MESSAGE_REQUEST_MODE, |master, _| Box::pin(copy_modes(master))),
    bucket: Bucket::File(|state| json::to_pretty(&state.core.request_modes.snapshot())),
    topic_deleted: OnDeletion::Keep("as in RocketMQ"),
    group_deleted: OnDeletion::Keep("as in RocketMQ"),
};

/// The queues in which an ordered pop holds a key. The keys themselves are in the commit log.
pub(super) const POP_ORDER: Declaration = Declaration {
    name: "popOrder",
    file: File::Custom(CustomFile {
        id: Table::OrderInfo,
        write: |state| state.core.persister.replace(Table::OrderInfo, &state.pops.order_table()),
        periodic: Some(Periodic { interval: |all| all.offsets, take_dirty: |state| state.pops.take_order_dirty() }),
        is_written_at_stop: false,
    }),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.pops.order_table().into_rows()),
        apply: |state, rows| {
            state.pops.replace_order(&state.core.offsets, OrderTable::from_rows(decode(rows)?));
            Ok(())
        },
        version: None,
        feed: None,
        is_handed_over: true,
        is_perishable: true,
    }),
    polling: Polling::No("a late copy would block a queue whose messages were acknowledged"),
    bucket: Bucket::No("its acks may name messages that were not uploaded"),
    topic_deleted: OnDeletion::Change("removed", |state, _| state.pops.forget_deleted(&state.core.offsets)),
    group_deleted: OnDeletion::Change("removed with `cleanOffset`", |state, group| {
        if group.with_offsets {
            state.pops.forget_deleted(&state.core.offsets);
        }
    }),
};

/// The queues that orderly pull consumers have locked.
pub(super) const LOCKS: Declaration = Declaration {
    name: "locks",
    file: File::Custom(CustomFile {
        id: locks::FILE,
        write: |state| state.core.persister.replace(locks::FILE, &state.consumers.locks.saved_holders(state.core)),
        periodic: None,
        is_written_at_stop: false,
    }),
    journal: Journal::Rows(RowAccess {
        read: |state| encode(state.consumers.locks.holders(state.core.now_ms())),
        apply: |state, rows| {
            state.consumers.locks.replace(decode(rows)?, state.core.now_ms());
            state.consumers.locks.save(state.core);
            Ok(())
        },
        version: Some(|state| state.consumers.locks.version(state.core.now_ms())),
        feed: None,
        is_handed_over: true,
        is_perishable: true,
    }),
    polling: Polling::Rows,
    bucket: Bucket::No("they expire within a minute"),
    topic_deleted: OnDeletion::Keep("the holder may still be consuming"),
    group_deleted: OnDeletion::Keep("the holder may still be consuming"),
};

/// Loads the file of the [`LOCKS`]. They expire within a minute, so a damaged file does not stop the start.
pub(super) fn load_locks(state: State<'_>) {
    match state.core.persister.load(locks::FILE) {
        Ok(saved) => state.consumers.locks.restore(saved, state.core.now_ms()),
        Err(error) => tracing::warn!(%error, "starting without the queue locks of orderly consumers"),
    }
}

const FROM_HEARTBEATS: &str = "each broker builds them from heartbeats";

/// SQL92 filters. The file records since when this broker has evaluated each filter into its own bit maps. Another
/// broker that trusted the file would skip messages.
pub(super) const FILTERS: Declaration = Declaration {
    name: "filters",
    file: File::Custom(CustomFile {
        id: Table::Filters,
        write: |state| state.core.persister.replace(Table::Filters, &state.consumers.filters.snapshot()),
        periodic: Some(Periodic {
            interval: |all| all.filters,
            take_dirty: |state| {
                let filters = &state.consumers.filters;
                filters.expire(state.core.now_ms(), state.core.settings().broker.filter_data_clean_time_span);
                filters.take_dirty()
            },
        }),
        is_written_at_stop: true,
    }),
    journal: Journal::No(FROM_HEARTBEATS),
    polling: Polling::No(FROM_HEARTBEATS),
    bucket: Bucket::No(FROM_HEARTBEATS),
    topic_deleted: OnDeletion::Keep("they expire after their subscription"),
    group_deleted: OnDeletion::Keep("they expire after their subscription"),
};

/// Copies the request modes (pull or pop), unless the master's version does not support them.
async fn copy_modes(Master { state, client, address: master, .. }: Master<'_>) -> Result<(), CopyError> {
    let request = Request::new(RequestCode::GET_ALL_MESSAGE_REQUEST_MODE);
    let response = client.call(master, request, TIMEOUT).await.map_err(PeerError::Unreachable)?;
    if response.code == ResponseCode::REQUEST_CODE_NOT_SUPPORTED {
        return Ok(());
    }

    replace_modes(state.core, body_of(&response)?);
    Ok(())
}

fn replace_modes(core: &Core, modes: MessageRequestModeSerializeWrapper) {
    if core.request_modes.copy_from_master(modes) {
        core.persister.changed(Table::RequestModes);
    }
}
