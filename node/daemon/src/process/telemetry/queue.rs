//! A bounded queue in front of the log's destination, so that a hung disk or a full pipe blocks only one thread.

use std::io::{self, Write};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// Capacity of the queue. Further lines are dropped and counted.
const LINES: usize = 4096;
/// How long a flush waits for the destination.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

enum Item {
    Line(Vec<u8>),
    Flush(SyncSender<()>),
}

/// The sending end. Each write must be one line.
#[derive(Clone)]
pub(super) struct LogQueue(SyncSender<Item>);

impl LogQueue {
    pub(super) fn start(mut destination: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, items) = sync_channel(LINES);
        std::thread::Builder::new().name("log-writer".to_owned()).spawn(move || {
            for item in items {
                // A node survives a closed stderr, and a flush may have timed out.
                match item {
                    Item::Line(line) => _ = destination.write_all(&line),
                    Item::Flush(done) => _ = done.send(()),
                }
            }
        })?;
        Ok(LogQueue(queue))
    }

    /// Waits briefly for the queued lines to be written.
    pub(super) fn drain(&self) {
        let (done, flushed) = sync_channel(1);
        if self.0.try_send(Item::Flush(done)).is_ok() {
            let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.0.try_send(Item::Line(line.to_vec())).is_err() {
            metrics::counter!("odgm_log_lines_dropped_total").increment(1);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_that_nobody_reads_costs_whole_lines_and_blocks_no_writer() {
        let (reader, writer) = io::pipe().unwrap();
        let (mut queue, line) = (LogQueue::start(writer).unwrap(), "x".repeat(999) + "\n");
        (0..3 * LINES).for_each(|_| queue.write_all(line.as_bytes()).unwrap());
        queue.drain();
        drop(queue);
        let written = io::read_to_string(reader).unwrap();
        assert!(
            (LINES..2 * LINES).contains(&written.lines().count())
                && written.lines().all(|line| line.len() == 999)
        );
    }
}
