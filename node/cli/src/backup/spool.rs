//! Temporary files that decouple a backup from a slow link. A node holds the view of a partition for only two minutes
//! between pages, so the copy must not wait for the link. The files have no name, and vanish with the process.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::time::{Duration, Instant};

/// A pipe is too slow if it takes [`MAX_DELAY`] for this many bytes: a page of each partition that is being copied.
const WINDOW_BYTES: usize = 16 << 20;
const MAX_DELAY: Duration = Duration::from_secs(45);
/// Maximum size of one write to a pipe, so that a delay is noticed early.
const WRITE_BYTES: usize = 64 << 10;

/// Runs file I/O on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(call).await?
}

/// A temporary file whose errors name its directory.
pub(super) struct Spool(pub(super) File);

impl Spool {
    pub(super) fn new() -> io::Result<Self> {
        tempfile::tempfile().map(Spool).map_err(in_directory)
    }

    pub(super) fn copy_of(mut input: impl io::Read) -> io::Result<File> {
        let mut spool = Spool::new()?;
        io::copy(&mut input, &mut spool)?;
        Ok(spool.0)
    }
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(in_directory)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn in_directory(error: io::Error) -> io::Error {
    let directory = std::env::temp_dir();
    io::Error::new(error.kind(), format!("temporary file in {} (TMPDIR): {error}", directory.display()))
}

/// Writes to a pipe. Once that proves too slow, the rest waits in a spool until it is flushed.
pub(super) struct Pipe<W> {
    output: W,
    /// The bytes that were written in the current window, and the time that they took.
    window: (usize, Duration),
    rest: Option<Spool>,
}

impl<W> Pipe<W> {
    pub(super) fn new(output: W) -> Self {
        Pipe { output, window: Default::default(), rest: None }
    }
}

impl<W: Write> Write for Pipe<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(rest) = &mut self.rest {
            return rest.write(bytes);
        }
        let started = Instant::now();
        let written = self.output.write(&bytes[..bytes.len().min(WRITE_BYTES)])?;
        self.window = (self.window.0 + written, self.window.1 + started.elapsed());
        if self.window.1 >= MAX_DELAY {
            // Without a temporary directory, the pipe may still be fast enough.
            self.rest = Spool::new().ok();
        } else if self.window.0 >= WINDOW_BYTES {
            self.window = Default::default();
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        if let Some(Spool(mut rest)) = self.rest.take() {
            rest.rewind()?;
            io::copy(&mut rest, &mut self.output)?;
        }
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_pipe_receives_the_rest_at_the_end() {
        let bytes = Vec::from_iter((0..100_000_u32).flat_map(u32::to_le_bytes));
        let mut pipe = Pipe { window: (0, MAX_DELAY), ..Pipe::new(Vec::new()) };
        pipe.write_all(&bytes).unwrap();
        assert_eq!(pipe.output.len(), WRITE_BYTES);
        pipe.flush().unwrap();
        assert!(pipe.output == bytes);
    }
}
