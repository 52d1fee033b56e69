//! The state of a handshake. It moves between the shard that owns the connection and the handshake threads.

use std::net::SocketAddr;
use std::sync::Arc;

use rustls::Error;
use rustls::server::UnbufferedServerConnection;

use super::error_text::TlsFailure;
use super::records::{self, RecordOutcome};
use super::server::TlsServer;
use etchd_stdx::slab::SlabKey;

/// A handshake in progress.
pub(super) struct Handshake {
    /// The key of the connection.
    pub(super) key: SlabKey,
    /// The address of the client, for the log.
    pub(super) client: Option<SocketAddr>,
    /// Unprocessed bytes from the client.
    pub(super) input: Vec<u8>,
    /// The rustls connection; `None` until the client has sent something.
    pub(super) connection: Option<Box<UnbufferedServerConnection>>,
}

/// The result of processing the available bytes.
pub(super) struct HandshakeStep {
    /// Bytes that have to be sent in any case.
    pub(super) output: Vec<u8>,
    pub(super) state: HandshakeState,
}

/// The progress of a handshake.
pub(super) enum HandshakeState {
    /// The handshake waits for the client.
    Waiting,
    /// The handshake is complete.
    Done {
        /// Decrypted data that the client has already sent.
        plain: Vec<u8>,
        /// True if the client sends nothing more.
        is_over: bool,
        /// The common name of the client's certificate, if it identifies the user.
        common_name: Option<Arc<str>>,
    },
    /// The handshake has failed for this reason.
    Failed(TlsFailure),
}

impl Handshake {
    /// Processes the bytes that the client has sent, which includes the expensive cryptography.
    /// [`Handshake::admit`] has to follow.
    pub(super) fn advance(&mut self, server: &TlsServer) -> HandshakeStep {
        let mut output = Vec::new();
        let state = match self.try_advance(server, &mut output) {
            Ok(state) => state,
            Err(error) => HandshakeState::Failed(server.describe_handshake_error(&error)),
        };
        HandshakeStep { output, state }
    }

    /// Feeds the buffered input to rustls, creating the connection on first use, and appends the records to send to
    /// `output`.
    fn try_advance(&mut self, server: &TlsServer, output: &mut Vec<u8>) -> Result<HandshakeState, Error> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(Box::new(server.begin()?)),
        };
        let mut plain = Vec::new();
        let RecordOutcome { used, is_over, error } =
            records::run(connection, &mut self.input, &mut plain, output);
        self.input.drain(..used);
        if let Some(error) = error {
            return Err(error);
        }
        if connection.is_handshaking() {
            return Ok(HandshakeState::Waiting);
        }
        Ok(HandshakeState::Done { plain, is_over, common_name: None })
    }

    /// True if [`Handshake::admit`] may block on a DNS lookup.
    pub(super) fn needs_lookup(&self, server: &TlsServer, step: &HandshakeStep) -> bool {
        let Some(connection) = &self.connection else { return false };
        matches!(step.state, HandshakeState::Done { .. })
            && server.needs_lookup(connection, self.client.map(|client| client.ip()))
    }

    /// Decides whether to accept the client, if `step` has completed its handshake. On rejection, the step becomes
    /// a failure and gets a close_notify.
    pub(super) fn admit(&mut self, server: &TlsServer, mut step: HandshakeStep) -> HandshakeStep {
        if let (HandshakeState::Done { common_name, .. }, Some(connection)) =
            (&mut step.state, &mut self.connection)
        {
            match server.admit(connection, self.client.map(|client| client.ip())) {
                Ok(name) => *common_name = name,
                Err(rejection) => {
                    records::close(connection, &mut self.input, &mut step.output);
                    step.state = HandshakeState::Failed(rejection.into_text().into());
                }
            }
        }
        step
    }
}
