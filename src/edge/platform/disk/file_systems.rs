//! What each type of file system is known to support. Types are the magic numbers of `fstatfs`.

use crate::os::system::EXT4;

const XFS: i64 = 0x5846_5342;
pub(super) const BTRFS: i64 = 0x9123_683E;
const F2FS: i64 = 0xF2F5_2010;
const ZFS: i64 = 0x2FC1_2FC1;
const TMPFS: i64 = 0x0102_1994;
const OVERLAYFS: i64 = 0x794C_7630;

/// A write with `RWF_DSYNC` is durable on these; overlayfs passes the flag on. FUSE, virtiofs and 9p accept
/// the flag but ignore it for direct writes, so the data may still be in their server's cache. On unlisted
/// file systems, an `fdatasync` follows each write.
pub(super) const HONOURS_DSYNC: [i64; 7] = [EXT4, XFS, BTRFS, F2FS, ZFS, TMPFS, OVERLAYFS];

/// On others, such as overlayfs and ZFS, `sync_file_range` may succeed without writing anything, and the
/// final fsync would then write the whole file in one burst.
pub(super) const HAS_RANGE_WRITEBACK: [i64; 4] = [EXT4, XFS, BTRFS, F2FS];
