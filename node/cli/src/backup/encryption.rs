//! Encrypted backups. Each is an ordinary age file whose plaintext is a backup. Its header has an additional stanza with
//! the [`Label`], which other programs ignore.

use std::cell::Cell;
use std::collections::HashSet;
use std::io::{self, BufRead, Read, Write};
use std::path::Path;
use std::sync::Arc;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, EncryptError, Encryptor, IdentityFile};
use age_core::format::{FileKey, Stanza};

use super::label::Label;

/// The first bytes of an age file.
pub(super) const MAGIC: &[u8] = b"age-encryption.org/";
const LABEL_TAG: &str = "odgm-label";

/// The public key of someone who can decrypt a backup.
#[derive(Clone)]
pub struct Recipient(Arc<dyn age::Recipient + Send + Sync>);

impl std::str::FromStr for Recipient {
    type Err = &'static str;

    #[expect(deprecated, reason = "age prefers post-quantum keys, but most existing keys are X25519")]
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        (text.parse::<age::x25519::Recipient>().map(|key| Recipient(Arc::new(key))))
            .or_else(|_| text.parse::<age::pq::Recipient>().map(|key| Recipient(Arc::new(key))))
            .map_err(|_| "expected a public key age1..., as `age-keygen -y FILE` prints it")
    }
}

impl std::fmt::Debug for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recipient").finish_non_exhaustive()
    }
}

/// The private keys that are tried on a backup.
#[derive(Default)]
pub(crate) struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    /// Adds the keys in a file of `age-keygen`.
    pub(crate) fn add(&mut self, path: &Path) -> io::Result<()> {
        let file = IdentityFile::from_buffer(io::BufReader::new(std::fs::File::open(path)?))?;
        let keys = file.into_identities().map_err(io::Error::other)?;
        if keys.is_empty() {
            return Err(io::Error::other("the file has no private key"));
        }
        self.0.extend(keys);
        Ok(())
    }

    /// Returns the plaintext of a backup, whether or not it is encrypted.
    pub(super) fn plaintext<'a>(&self, mut input: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
        if !input.fill_buf()?.starts_with(MAGIC) {
            return Ok(Box::new(input));
        }
        let keys = self.0.iter().map(|key| &**key as &dyn age::Identity);
        let problem = match Decryptor::new_buffered(input).and_then(|file| file.decrypt(keys)) {
            Ok(plaintext) => return Ok(Box::new(plaintext)),
            Err(DecryptError::NoMatchingKeys) if self.0.is_empty() => {
                "is encrypted; give its private key with --identity FILE"
            }
            Err(DecryptError::NoMatchingKeys) => "is not encrypted to any key of --identity",
            Err(_) => "is truncated or damaged: invalid encryption header",
        };
        Err(io::Error::other(format!("the backup {problem}")))
    }
}

/// An output that encrypts if there are recipients.
pub(super) enum Envelope<W> {
    Plain(W),
    Encrypted(Box<StreamWriter<W>>),
}

impl<W: Write> Envelope<W> {
    pub(super) fn new(output: W, recipients: &[Recipient], label: &Label) -> io::Result<Self> {
        let Some((first, others)) = recipients.split_first() else { return Ok(Envelope::Plain(output)) };
        let first = Labelled { recipient: first, label: serde_json::to_vec(label)? };
        let others = others.iter().map(|other| &*other.0 as &dyn age::Recipient);
        let encryptor =
            Encryptor::with_recipients(others.chain([&first as _])).map_err(|error| match error {
                EncryptError::IncompatibleRecipients { .. } => {
                    io::Error::other("post-quantum keys (age1pq1...) cannot be combined with other keys")
                }
                other => io::Error::other(other),
            })?;
        Ok(Envelope::Encrypted(Box::new(encryptor.wrap_output(output)?)))
    }

    /// Writes the last chunk, and returns the output.
    pub(super) fn finish(self) -> io::Result<W> {
        match self {
            Envelope::Plain(output) => Ok(output),
            Envelope::Encrypted(output) => output.finish(),
        }
    }

    fn output(&mut self) -> &mut dyn Write {
        match self {
            Envelope::Plain(output) => output,
            Envelope::Encrypted(output) => output,
        }
    }
}

impl<W: Write> Write for Envelope<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output().flush()
    }
}

/// Reads the label of an encrypted backup. Without a key, it cannot be authenticated.
pub(super) fn label(input: impl BufRead) -> Option<Label> {
    let reader = LabelReader::default();
    drop(Decryptor::new_buffered(input).ok()?.decrypt(std::iter::once(&reader as _)));
    reader.0.take()
}

/// Adds the label to the stanzas of a recipient.
struct Labelled<'a> {
    recipient: &'a Recipient,
    label: Vec<u8>,
}

impl age::Recipient for Labelled<'_> {
    fn wrap_file_key(&self, key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let (mut stanzas, properties) = self.recipient.0.wrap_file_key(key)?;
        stanzas.push(Stanza { tag: LABEL_TAG.to_owned(), args: Vec::new(), body: self.label.clone() });
        Ok((stanzas, properties))
    }
}

/// An identity that decrypts nothing. The library shows stanzas only to identities.
#[derive(Default)]
struct LabelReader(Cell<Option<Label>>);

impl age::Identity for LabelReader {
    fn unwrap_stanza(&self, stanza: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        if stanza.tag == LABEL_TAG {
            self.0.set(serde_json::from_slice(&stanza.body).ok());
        }
        None
    }
}
