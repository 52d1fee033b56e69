//! Injects a failed WAL write in-process, for machines on which no disk can be made to fail.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use etchd_clients::front;
use etchd_consensus::cluster::Member;
use etchd_consensus::raft::{self, MemberId};
use etchd_consensus::wal::{self, WalIdentity};
use etchd_member::recovery::{self, DataDirContent};
use etchd_member::shard::assemble::{CoreWiring, assemble};
use etchd_member::shard::{EventLoop, LoopExit};
use etchd_platform::disk::{DataDirectory, SyncPolicy};
use etchd_platform::net::{ListenAddress, Listener};
use etchd_platform::os::clock::Clock;
use etchd_platform::reactor::epoll::EpollReactor;
use etchd_platform::reactor::host::{FaultInjection, IoOperation};
use etchd_platform::reactor::host::{HostIo, HostOptions};
use etchd_platform::reactor::ring::RingReactor;
use etchd_sequencer::node;
use etchd_state::api::log_payload::RequestIds;
use etchd_stdx::prng::Prng;

use super::client::{Client, Endpoint, path, put};
use super::system::Scratch;

const MEMBER: u64 = 7;

/// A new member in an empty directory, assembled as the server does it.
fn core<I: HostIo>(data: PathBuf, stop: Arc<AtomicBool>) -> EventLoop<I> {
    let data = DataDirectory::create(&data, None, SyncPolicy::On).expect("opens the data directory");
    let config = wal::WalConfig::standard();
    let DataDirContent::Nothing(none, restored) =
        recovery::recover(config, &data, 1, &mut |_, _, _| {}).expect("reads nothing")
    else {
        panic!("a log in nothing")
    };
    let identity = WalIdentity { cluster_id: MEMBER, member_id: MEMBER };
    let log = recovery::create(config, &data, &none, *restored, 1, identity).expect("makes a log");
    let io = I::set_up(HostOptions::new(Vec::new(), Some(data))).expect("can be used here");

    let raft_config = raft::RaftConfig::standard(MemberId(MEMBER), 1);
    let member = Member {
        id: MEMBER,
        name: String::new(),
        peer_urls: Vec::new(),
        client_urls: Vec::new(),
        is_learner: false,
    };
    let raft = recovery::bootstrap_raft(raft_config, std::slice::from_ref(&member));
    let ids = RequestIds::new(MEMBER, Clock.unix_millis());
    let node_config = node::NodeConfig { can_be_joined: false, ..node::NodeConfig::standard(MEMBER) };
    let front = front::FrontConfig::standard(MEMBER, MEMBER, ids, &mut Prng::new(1));
    let mut wiring = CoreWiring { cores: 1, connections_max: 100, ..CoreWiring::default() };
    wiring.has_to_stop = Some(Box::new(move || stop.load(Ordering::SeqCst)));
    let parts = assemble(log, raft, node_config, front, wiring).remove(0);
    let wakers = vec![io.waker()];
    EventLoop::new(io, parts, wakers)
}

/// An address with a free port.
fn address() -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
    listener.local_addr().expect("is bound")
}

/// A failed or short WAL write is fatal. The event loop ends, and neither this write nor any later one is
/// acknowledged.
#[test]
fn nothing_is_acknowledged_after_a_failed_log_write() {
    end_by_failed_writes::<RingReactor>();
    end_by_failed_writes::<EpollReactor>();
}

fn end_by_failed_writes<I: HostIo + FaultInjection>() {
    const GOOD: i64 = 10;
    type Corrupter = fn(i32) -> i32;
    let corruptions: [(&str, Corrupter); 4] = [
        ("EIO", |_| -libc::EIO),
        ("ENOSPC", |_| -libc::ENOSPC),
        ("ECANCELED", |_| -libc::ECANCELED),
        ("short", |written| written - 4_096),
    ];
    for (name, corruption) in corruptions {
        let scratch = Scratch::new("fault");
        let too_many = Arc::new(AtomicBool::new(false));
        let mut core = core::<I>(scratch.0.join("data"), Arc::clone(&too_many));
        let mut busy = true;
        while !core.sequencer().node.status().is_ready() {
            busy = core.turn(busy).expect("the disk is fine so far");
        }
        let address = address();
        let listener = Listener::bind(&ListenAddress::Tcp(address)).expect("the port is free");
        core.io().listen(vec![listener]);
        let armed = Arc::new(AtomicBool::new(false));
        let (is_armed, good) = (Arc::clone(&armed), AtomicI64::new(GOOD));
        core.io().set_fault_hook(Some(Box::new(move |operation, result| {
            let counts = operation == IoOperation::LogWrite && is_armed.load(Ordering::SeqCst);
            if counts && good.fetch_sub(1, Ordering::SeqCst) <= 0 { corruption(result) } else { result }
        })));
        // Puts are sent one at a time, so that each is one WAL write.
        let waker = core.io().waker();
        let client = std::thread::spawn(move || {
            let mut client = Client::connect(&Endpoint::Tcp(address.port())).expect("connects");
            armed.store(true, Ordering::SeqCst);
            let mut acknowledged = 0;
            while client.unary(path::PUT, &put(b"key", b"value")).is_ok() {
                acknowledged += 1;
                if acknowledged > GOOD {
                    too_many.store(true, Ordering::SeqCst);
                    waker.wake();
                    break;
                }
            }
            acknowledged
        });
        let stopped = core.run();
        assert!(matches!(stopped, LoopExit::LogFailed(_)), "{name}: {stopped:?}");
        drop(core);
        // The count is lower if the client was so slow that the WAL wrote a block of its own in between.
        let acknowledged = client.join().expect("the client");
        assert!((1..=GOOD).contains(&acknowledged), "{name}: {acknowledged}");
    }
}
