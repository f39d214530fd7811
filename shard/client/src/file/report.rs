//! The progress and the result of a transfer.

use odgm_shard_protocol::model::file::Manifest;

/// The result of an upload or a download.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transferred {
    /// The size of the file in bytes.
    pub size: u64,
    /// The SHA-256 of the file, as `sha256sum` prints it.
    pub sha256: String,
    /// The size of the chunks that were sent or received.
    pub transferred: u64,
    /// False if the destination already had this version, and was left as it is.
    pub changed: bool,
}

/// The progress of one phase of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileProgress {
    /// The phase. Each may occur several times.
    pub phase: FilePhase,
    /// The bytes that are done.
    pub done: u64,
    /// The bytes of the whole phase.
    pub total: u64,
}

/// What a transfer is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FilePhase {
    /// Hashing a local file.
    Hashing,
    /// Sending or receiving the missing chunks.
    Transferring,
}

pub(super) struct Reporter {
    report: Box<dyn FnMut(FileProgress) + Send>,
    progress: FileProgress,
    transferred: u64,
}

impl Reporter {
    pub(super) fn new(report: impl FnMut(FileProgress) + Send + 'static) -> Self {
        let progress = FileProgress { phase: FilePhase::Hashing, done: 0, total: 0 };
        Reporter { report: Box::new(report), progress, transferred: 0 }
    }

    pub(super) fn begin(&mut self, phase: FilePhase, total: u64) {
        self.progress = FileProgress { phase, done: 0, total };
        self.advance(0);
    }

    pub(super) fn advance(&mut self, bytes: u64) {
        if self.progress.phase == FilePhase::Transferring {
            self.transferred += bytes;
        }
        self.progress.done += bytes;
        (self.report)(self.progress);
    }

    pub(super) fn changed(&self, manifest: &Manifest) -> Transferred {
        let sha256 = manifest.sha256.to_string();
        Transferred { size: manifest.size, sha256, transferred: self.transferred, changed: true }
    }

    pub(super) fn unchanged(&self, manifest: &Manifest) -> Transferred {
        Transferred { changed: false, ..self.changed(manifest) }
    }
}
