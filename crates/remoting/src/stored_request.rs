//! A copy of a request whose handler runs later.

use raptormq_protocol::code::RequestCode;
use raptormq_protocol::command::{Command, Language, Version};

use crate::{Connection, Request};

/// A request that no longer borrows from its connection's buffer.
pub struct StoredRequest {
    /// The connection on which it arrived.
    pub peer: Connection,
    request: Request,
    flag: i32,
    opaque: i32,
    language: Language,
    version: Version,
}

impl StoredRequest {
    /// Copies a request.
    pub fn new(peer: &Connection, command: &Command<'_>) -> StoredRequest {
        let request = Request::new(RequestCode(command.code)).body(command.body.to_vec());
        let request = command.fields.iter().fold(request, |request, (key, value)| request.field(key, value));
        let &Command { flag, opaque, language, version, .. } = command;
        StoredRequest { peer: peer.clone(), request, flag, opaque, language, version }
    }

    /// The request as a handler takes it.
    pub fn command(&self) -> Command<'_> {
        let &StoredRequest { flag, opaque, language, version, .. } = self;
        let mut command = Command { flag, opaque, language, version, ..Command::empty() };
        command.code = self.request.code.0;
        command.body = &self.request.body;
        // The fields come from a command, so they fit into one.
        self.request.fields.iter().for_each(|(key, value)| drop(command.fields.push(key, value)));
        command
    }
}
