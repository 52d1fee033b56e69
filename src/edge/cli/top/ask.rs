//! Calls of the service Usage.

use std::fmt;

use prost::Message;

use crate::remote::Servers;
use etchd_platform::grpc_client::Connection;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Code;
use etchd_state::usage::Window;
use etchd_state::usage::messages::{SizeRequest, SizeResponse, TopRequest, TopResponse};

/// Why a server has given no figures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The server does not know the service.
    IsEtcd,
    /// Any other reason, which may have text from the server.
    Other(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::IsEtcd => formatter.write_str("etcd, which keeps no such figures"),
            Failure::Other(why) => why.chars().try_for_each(|letter| match letter {
                ' '..='~' => write!(formatter, "{letter}"),
                _ => write!(formatter, "{}", letter.escape_default()),
            }),
        }
    }
}

/// Asks one server, on one connection for as long as that works.
pub(super) struct Asker<'a> {
    servers: &'a Servers,
    endpoint: &'a str,
    connection: Option<Connection>,
}

impl<'a> Asker<'a> {
    pub(super) fn new(servers: &'a Servers, endpoint: &'a str) -> Asker<'a> {
        Asker { servers, endpoint, connection: None }
    }

    pub(super) fn top(&mut self, window: Window) -> Result<TopResponse, Failure> {
        self.call(Rpc::UsageTop, &TopRequest { window: window as u32 })
    }

    pub(super) fn size(&mut self, request: &SizeRequest) -> Result<SizeResponse, Failure> {
        self.call(Rpc::UsageSize, request)
    }

    fn call<A: Message + Default>(&mut self, rpc: Rpc, request: &impl Message) -> Result<A, Failure> {
        let connection = self.connection.take().map_or_else(|| self.servers.connect(self.endpoint), Ok);
        let mut connection = connection.map_err(Failure::Other)?;
        let answer =
            match connection.call(rpc.row().path, &request.encode_to_vec()).map_err(Failure::Other)? {
                Ok(answer) => A::decode(&answer[..])
                    .map_err(|error| Failure::Other(format!("the answer can't be read: {error}"))),
                Err(refusal) if refusal.code == Code::Unimplemented as u32 => Err(Failure::IsEtcd),
                // The token may have expired, so the next call logs in again.
                Err(refusal) => return Err(Failure::Other(refusal.text)),
            };
        self.connection = Some(connection);
        answer
    }
}
