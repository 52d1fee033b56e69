//! RPCs to one server: the `Usage` service, and etcd's `Status` and `MemberList`.

use std::fmt;

use prost::Message;

use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::NOT_LOCAL;
use etchd_state::usage::ReportWindow;
use etchd_state::usage::messages::{SizeRequest, SizeResponse, TopRequest, TopResponse};
use etchd_stdx::text::visible;
use etchd_tool::messages::{MemberListResponse, StatusResponse};
use etchd_tool::remote::{CallError, RemoteServers, call};

/// Why a server returned no statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StatsFailure {
    /// The server does not implement the service.
    IsEtcd,
    /// Authentication is off, and the server is on another machine.
    NotLocal,
    /// The member was added, but has not published a client URL.
    NotStarted,
    /// Any other reason. The text may come from the server.
    Other(String),
}

impl StatsFailure {
    /// False for the expected cases: the server is etcd, or the member has not started.
    pub(super) fn is_error(&self) -> bool {
        !matches!(self, StatsFailure::IsEtcd | StatsFailure::NotStarted)
    }
}

impl fmt::Display for StatsFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StatsFailure::IsEtcd => formatter.write_str("etcd, which has no load statistics"),
            StatsFailure::NotLocal => formatter.write_str(&NOT_LOCAL.message),
            StatsFailure::NotStarted => formatter.write_str("not started yet"),
            StatsFailure::Other(why) => formatter.write_str(&visible(why)),
        }
    }
}

/// A client for one server, which reuses its connection until a call fails.
pub(super) struct UsageClient<'a> {
    servers: &'a RemoteServers,
    endpoint: &'a str,
    connection: Option<AuthenticatedConnection>,
}

impl<'a> UsageClient<'a> {
    pub(super) fn new(servers: &'a RemoteServers, endpoint: &'a str) -> UsageClient<'a> {
        UsageClient { servers, endpoint, connection: None }
    }

    /// Fetches the server's load statistics for the time `window`.
    pub(super) fn top(&mut self, window: ReportWindow) -> Result<TopResponse, StatsFailure> {
        self.call(Rpc::UsageTop, &TopRequest { window: window as u32 })
    }

    /// Fetches the number of keys and bytes under each prefix.
    pub(super) fn size(&mut self, request: &SizeRequest) -> Result<SizeResponse, StatsFailure> {
        self.call(Rpc::UsageSize, request)
    }

    pub(super) fn status(&mut self) -> Result<StatusResponse, StatsFailure> {
        self.call(Rpc::Status, &())
    }

    /// This server's local member list, which needs no quorum.
    pub(super) fn members(&mut self) -> Result<MemberListResponse, StatsFailure> {
        self.call(Rpc::MemberList, &())
    }

    /// True if a connection is open and uses TLS.
    pub(super) fn is_secure(&self) -> bool {
        self.connection.as_ref().is_some_and(AuthenticatedConnection::is_secure)
    }

    /// Performs a unary call, connecting first if necessary. After an unexpected error the connection is dropped.
    fn call<A: Message + Default>(&mut self, rpc: Rpc, request: &impl Message) -> Result<A, StatsFailure> {
        let connection = self.connection.take().map_or_else(|| self.servers.connect(self.endpoint), Ok);
        let mut connection = connection.map_err(StatsFailure::Other)?;
        let response = match call(&mut connection, rpc, &request.encode_to_vec()) {
            Ok(response) => Ok(response),
            Err(CallError::Unimplemented) => Err(StatsFailure::IsEtcd),
            Err(CallError::Rejected(rejection)) if rejection.text == NOT_LOCAL.message => {
                Err(StatsFailure::NotLocal)
            }
            // The token may have expired, so the next call logs in again.
            Err(error) => return Err(StatsFailure::Other(error.to_string())),
        };
        self.connection = Some(connection);
        response
    }
}
