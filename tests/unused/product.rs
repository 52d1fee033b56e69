//! Finds unused exports in the product.
//!
//! The compiler treats every library export as used. Here all crates are modules of one binary, so it reports
//! whatever neither `etchd` nor `etchd-backup` reaches. The crate names are aliases for this crate.
#![allow(unreachable_pub, reason = "the crates themselves report those")]
#![allow(unused_imports, reason = "the crates themselves report those, and may export names for tests")]

extern crate self as etchd_backup;
extern crate self as etchd_backup_core;
extern crate self as etchd_cli;
extern crate self as etchd_clients;
extern crate self as etchd_consensus;
extern crate self as etchd_member;
extern crate self as etchd_platform;
extern crate self as etchd_protocol;
extern crate self as etchd_sequencer;
extern crate self as etchd_state;
extern crate self as etchd_stdx;
extern crate self as etchd_store;
extern crate self as etchd_tool;

#[path = "../../src/edge/backup/lib.rs"]
mod backup;
#[path = "../../src/pure/backup/lib.rs"]
mod backup_core;
#[path = "../../src/edge/cli/lib.rs"]
mod cli;
#[path = "../../src/pure/clients/lib.rs"]
mod clients;
#[path = "../../src/pure/consensus/lib.rs"]
mod consensus;
#[path = "../../src/edge/member/lib.rs"]
mod member;
#[path = "../../src/edge/platform/lib.rs"]
mod platform;
#[path = "../../src/pure/protocol/lib.rs"]
mod protocol;
#[path = "../../src/pure/sequencer/lib.rs"]
mod sequencer;
#[path = "../../src/pure/state/lib.rs"]
mod state;
#[allow(dead_code, reason = "containers are complete, whoever uses them")]
#[path = "../../src/stdx/lib.rs"]
mod stdx;
#[path = "../../src/pure/store/lib.rs"]
mod store;
#[path = "../../src/edge/tool/lib.rs"]
mod tool;

use crate::backup::*;
use crate::backup_core::*;
use crate::cli::*;
use crate::clients::*;
use crate::consensus::*;
use crate::member::*;
use crate::platform::*;
use crate::protocol::*;
use crate::sequencer::*;
use crate::state::*;
use crate::stdx::*;
use crate::store::*;
use crate::tool::*;

#[path = "../../src/edge/backup/main.rs"]
mod backup_program;
#[path = "../../src/main.rs"]
mod program;

fn main() {
    program::main();
    backup_program::main();
}
