//! The Settings service, an etchd extension with which an operator changes the settings of a running member.

use crate::front::admission::RequiredAccess;
use crate::front::calls::CallState;
use crate::front::request::{HandlerResult, IncomingRequest, Responder};
use etchd_sequencer::node::{Operator, SequencerRequest, SettingsChange};
use etchd_state::api::codec::{Encode, decode_request};
use etchd_state::api::requests::SettingsMessage;
use etchd_state::api::responses::HeaderOnly;

/// Sends the change to the sequencer, with the name and address of the client that requested it.
pub(crate) fn change(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let message: SettingsMessage = decode_request(request.message)?;
    let admitted = request.admit(RequiredAccess::Nothing)?;
    let connection = &admitted.connection;
    let by = Operator {
        client: connection.memory.client().name().clone(),
        address: connection.peer.address.clone(),
    };
    Ok(admitted.send_request(
        SequencerRequest::ChangeSettings(Box::new((SettingsChange::read(&message)?, by))),
        CallState::Settings,
    ))
}

/// Responds with all current settings.
pub(crate) fn respond(to: &mut Responder<'_>) {
    let header = HeaderOnly { header: to.newest_header() };
    to.respond(&SettingsReply(header, SettingsMessage::from(&to.view.settings)));
}

/// The response is the concatenation of two messages: the header and the settings.
struct SettingsReply(HeaderOnly, SettingsMessage);

impl Encode for SettingsReply {
    fn encoded_len(&self) -> usize {
        self.0.encoded_len() + self.1.encoded_len()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        self.1.encode(out);
    }
}
