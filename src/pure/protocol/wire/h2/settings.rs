//! The SETTINGS of the peer (RFC 9113, section 6.5).

use super::error::{H2Error, H2ErrorCode};
use super::frame::{INITIAL_WINDOW, WINDOW_MAX, setting};
use etchd_stdx::limits::http2::FRAME_BYTES_MAX;

/// The settings of the peer, which start with the defaults of the protocol.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerSettings {
    pub(super) initial_window: u32,
    /// The largest frame payload that we send: the peer's limit, capped at our own.
    pub(super) frame_bytes_max: usize,
    header_table_bytes: u32,
    /// True after the peer has lowered the size of its HPACK table. The next header block has to begin with
    /// an update of the size.
    pub(super) table_update_owed: bool,
}

impl Default for PeerSettings {
    fn default() -> PeerSettings {
        PeerSettings {
            initial_window: INITIAL_WINDOW,
            frame_bytes_max: FRAME_BYTES_MAX,
            header_table_bytes: 4_096,
            table_update_owed: false,
        }
    }
}

impl PeerSettings {
    /// Applies the payload of a SETTINGS frame.
    pub(super) fn update(&mut self, payload: &[u8]) -> Result<(), H2Error> {
        if !payload.len().is_multiple_of(6) {
            return Err(H2Error::Connection(H2ErrorCode::FrameSize, "SETTINGS of a wrong length"));
        }
        for entry in payload.as_chunks::<6>().0 {
            let id = u16::from_be_bytes([entry[0], entry[1]]);
            let value = u32::from_be_bytes([entry[2], entry[3], entry[4], entry[5]]);
            match id {
                setting::HEADER_TABLE_SIZE => {
                    self.table_update_owed |= value < self.header_table_bytes;
                    self.header_table_bytes = value;
                }
                setting::ENABLE_PUSH if value > 1 => return Err(H2Error::protocol("ENABLE_PUSH above 1")),
                setting::INITIAL_WINDOW_SIZE => {
                    if i64::from(value) > WINDOW_MAX {
                        return Err(H2Error::Connection(
                            H2ErrorCode::FlowControl,
                            "INITIAL_WINDOW_SIZE above 2^31-1",
                        ));
                    }
                    self.initial_window = value;
                }
                setting::MAX_FRAME_SIZE => {
                    if !(16_384..=0x00ff_ffff).contains(&value) {
                        return Err(H2Error::protocol("MAX_FRAME_SIZE out of range"));
                    }
                    self.frame_bytes_max = FRAME_BYTES_MAX.min(value as usize);
                }
                // Server push is never used, the size of the header list is only advice, and unknown settings
                // have to be ignored (section 6.5.2).
                _ => {}
            }
        }
        Ok(())
    }
}
