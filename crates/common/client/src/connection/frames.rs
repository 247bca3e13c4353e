//! Reads what the HTTP/2 library does not report from the frames that pass through a connection.

use super::{
    FRAME_DATA, FRAME_GOAWAY, FRAME_HEAD, FRAME_SETTINGS, PLACES_MAX, SETTING, SETTING_CALLS, State,
};

const PREFACE_BYTES: usize = 24;
const FRAME_PING: u8 = 6;
const FLAG_ACK: u8 = 1;

/// Follows the frames in one direction.
#[derive(Default)]
pub(super) struct Frames {
    /// The type of the last one, and what is left of its payload.
    kind: u8,
    left: usize,
    /// As much as there is of the head of the next one, or of the next setting.
    part: Vec<u8>,
    /// How many calls the server takes at a time, if it has told a limit.
    calls_max: Option<u32>,
    is_leaving: bool,
    /// Whether response data has arrived since this was last cleared.
    pub(super) has_data: bool,
    /// The pings so far, and the acknowledgements of pings.
    pub(super) pings: u64,
    pub(super) pongs: u64,
}

impl Frames {
    /// For the frames of a client, which follow its preface.
    pub(super) fn of_client() -> Frames {
        Frames { left: PREFACE_BYTES, ..Frames::default() }
    }

    /// Takes the next bytes. Returns the state that they tell, if any.
    pub(super) fn take(&mut self, mut new: &[u8]) -> Option<State> {
        let mut is_told = false;
        while !new.is_empty() {
            if self.left > 0 && self.kind != FRAME_SETTINGS {
                let payload = self.left.min(new.len());
                self.left -= payload;
                self.has_data |= self.kind == FRAME_DATA;
                new = &new[payload..];
                continue;
            }
            let size = if self.left > 0 { SETTING } else { FRAME_HEAD };
            let (part, rest) = new.split_at(new.len().min(size - self.part.len()));
            self.part.extend_from_slice(part);
            new = rest;
            if self.part.len() == size {
                is_told |= self.read();
                self.part.clear();
            }
        }
        let places = self.calls_max.unwrap_or(PLACES_MAX).clamp(1, PLACES_MAX) as usize;
        is_told.then_some(if self.is_leaving { State::Leaving } else { State::Open(places) })
    }

    /// Reads a head or a setting. Returns whether that may have changed the state.
    fn read(&mut self) -> bool {
        let number = |at: usize| u32::from_be_bytes([0, 1, 2, 3].map(|n| self.part[at + n]));
        if self.left == 0 {
            self.left = (number(0) >> 8) as usize;
            self.kind = self.part[3];
            self.is_leaving |= self.kind == FRAME_GOAWAY;
            if self.kind == FRAME_PING {
                *if self.part[4] & FLAG_ACK == 0 { &mut self.pings } else { &mut self.pongs } += 1;
            }
        } else {
            if self.part.starts_with(&SETTING_CALLS) {
                self.calls_max = Some(number(2));
            }
            // Whoever sends a payload of another length loses the connection.
            self.left = self.left.saturating_sub(SETTING);
        }
        self.kind == FRAME_GOAWAY || self.kind == FRAME_SETTINGS && self.left == 0
    }
}
