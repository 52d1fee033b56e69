//! Power cuts during `etchd rollback`. A takeover reads the result here; `compat/migration/rollback.py` uses real etcd.

use etchd_platform::datadir::{DataDirLayout, survey};
use etchd_stdx::prng::Prng;

use super::super::client::{Endpoint, everything, keys, path, put};
use super::super::server::{Server, bare_program, on};
use super::super::system::free_port;
use super::snapshot::mount;
use super::space::ends_with_us;
use super::{cuts, format, run};

#[test]
fn a_rollback_keeps_all_data_at_any_moment() {
    run("power cuts during a rollback", |space| {
        let (disk, mut files) = mount(space, format(space)?);
        let (data, wal) = (files.path.join("data"), files.path.join("wal"));
        let has_placeholder = || survey(&DataDirLayout::resolve(&data, Some(&wal))).placeholder.is_present();
        let start = || {
            let port = free_port();
            let mut command = on(&data, port);
            command.args(["--heartbeat-interval=10", "--election-timeout=50", "--snapshot-count=30"]);
            let server = Server::spawn(ends_with_us(command.arg("--wal-dir").arg(&wal)), Endpoint::Tcp(port));
            server.try_ready().map(|()| server)
        };
        let read = |server: Server| keys(&server.connect().unary(path::RANGE, &everything()).expect("reads"));
        let roll_back = || {
            let mut command = bare_program();
            command.args(["rollback", "--to=3.7", "--data-dir"]).arg(&data).arg("--wal-dir").arg(&wal);
            let output = command.output().expect("runs");
            assert!(output.status.success() && !has_placeholder(), "{output:?}");
        };
        let server = start().expect("starts");
        for key in 0..50 {
            server.connect().unary(path::PUT, &put(&[key], &[key; 3_000])).expect("puts");
        }
        let expected = read(server);
        files.unmount();

        let (disk, mut files) = mount(space, disk.take_away().last().clone());
        roll_back();
        let finished_at = disk.recorder().now();
        files.unmount();
        let record = disk.take_away();

        for number in cuts(24) {
            let mut random = Prng::new(number);
            let moment = if number == 0 { finished_at } else { record.moment(&mut random) };
            let (disk, mut files) = mount(space, record.cut(moment, &mut random).0);
            assert!(data.join("member/snap/db").exists(), "cut at {moment}: etcd would start empty");
            assert!(
                moment < finished_at || !has_placeholder(),
                "cut at {moment}: the result was not durable"
            );
            match start() {
                Ok(server) => assert!(read(server) == expected, "cut at {moment}"),
                Err(log) => {
                    assert!(has_placeholder() && log.contains("`etchd rollback` again"), "{log}")
                }
            }
            roll_back();
            assert!(read(start().expect("takes over")) == expected, "cut at {moment}");
            files.unmount();
            disk.take_away();
        }
        Ok(())
    });
}
