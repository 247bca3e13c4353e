//! A pipe between a member and its log file, whose reader can stall, as a container runtime or journald can.

use std::fs::File;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

/// Fills the pipe, and is left out of the log file.
const FILLER: u8 = 0;
const PIPE_PAGE: usize = 4096;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Reading,
    StallRequested,
    Stalled,
}

#[derive(Default)]
struct Reader {
    state: Mutex<State>,
    changed: Condvar,
}

pub(crate) struct LogPipe {
    input: File,
    reader: Arc<Reader>,
}

impl Reader {
    fn copy(&self, mut pipe: PipeReader, mut log: File) -> io::Result<()> {
        let mut buffer = [0; PIPE_PAGE];
        while let len @ 1.. = pipe.read(&mut buffer)? {
            buffer[..len].split(|byte| *byte == FILLER).try_for_each(|text| log.write_all(text))?;
            let mut state = self.state.lock();
            if *state == State::StallRequested {
                *state = State::Stalled;
                self.changed.notify_all();
                self.changed.wait_while(&mut state, |state| *state == State::Stalled);
            }
        }
        Ok(())
    }
}

impl LogPipe {
    pub(crate) fn to_file(path: &Path) -> io::Result<LogPipe> {
        let (log, (output, input)) = (File::create(path)?, io::pipe()?);
        let pipe = LogPipe { input: OwnedFd::from(input).into(), reader: Arc::default() };
        let reader = pipe.reader.clone();
        std::thread::spawn(move || reader.copy(output, log).expect("the log file is writable"));
        Ok(pipe)
    }

    pub(crate) fn input(&self) -> File {
        self.input.try_clone().expect("a file handle can be shared")
    }

    pub(crate) fn is_stalled(&self) -> bool {
        *self.reader.state.lock() == State::Stalled
    }

    /// Stops the reader and fills the pipe, so that the member's next write blocks.
    pub(crate) fn stall(&self) -> io::Result<()> {
        let mut state = self.reader.state.lock();
        if *state == State::Reading {
            *state = State::StallRequested;
            // This wakes the reader.
            self.fill()?;
            self.reader.changed.wait_while(&mut state, |state| *state != State::Stalled);
        }
        self.fill()
    }

    fn fill(&self) -> io::Result<()> {
        // The pipe is opened again, because a duplicate would share `O_NONBLOCK` with the member.
        let path = format!("/proc/self/fd/{}", self.input.as_raw_fd());
        let mut input = File::options().write(true).custom_flags(libc::O_NONBLOCK).open(path)?;
        loop {
            match input.write_all(&[FILLER; PIPE_PAGE]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                result => result?,
            }
        }
    }

    pub(crate) fn resume(&self) {
        *self.reader.state.lock() = State::Reading;
        self.reader.changed.notify_all();
    }
}
