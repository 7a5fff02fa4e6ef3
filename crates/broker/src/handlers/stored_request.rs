//! A copy of a request whose handler runs later.

use raptormq_protocol::code::{RequestCode, ResponseCode};
use raptormq_protocol::command::{Command, Language, Version};
use raptormq_protocol::frame;
use raptormq_remoting::{Connection, Output, Request, Response};

/// A request that no longer borrows from its connection's buffer.
pub(crate) struct StoredRequest {
    pub(crate) peer: Connection,
    request: Request,
    flag: i32,
    opaque: i32,
    language: Language,
    version: Version,
}

impl StoredRequest {
    pub(crate) fn new(peer: &Connection, command: &Command<'_>) -> StoredRequest {
        let request = Request::new(RequestCode(command.code)).body(command.body.to_vec());
        let request = command.fields.iter().fold(request, |request, (key, value)| request.field(key, value));
        let &Command { flag, opaque, language, version, .. } = command;
        StoredRequest { peer: peer.clone(), request, flag, opaque, language, version }
    }

    pub(crate) fn command(&self) -> Command<'_> {
        let &StoredRequest { flag, opaque, language, version, .. } = self;
        let (code, body) = (self.request.code.0, &self.request.body[..]);
        let mut command = Command { code, flag, opaque, language, version, body, ..Command::empty() };
        // The fields come from a command, so they fit into one.
        self.request.fields.iter().for_each(|(key, value)| drop(command.fields.push(key, value)));
        command
    }
}

/// Sends the response in `out`, if there is one, in the form that the connection uses. It must have no body.
pub(crate) fn relay(peer: &Connection, request: &Command<'_>, out: &mut Output) {
    let (bytes, mut scratch) = (out.buffer(), Vec::new());
    let Ok(Some(frame)) = frame::split(bytes, usize::MAX) else { return };
    let Ok(written) = Command::decode(bytes, &frame, &mut scratch) else { return };
    let response = Response { remark: written.remark.map(str::to_owned), ..Response::new(ResponseCode(written.code)) };
    let response = written.fields.iter().fold(response, |response, (key, value)| response.field(key, value));
    peer.responder(request).respond_with(&response);
}
