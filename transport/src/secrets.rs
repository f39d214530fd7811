//! The secrets of a cluster, as stored in `cluster.secret_file`.
//!
//! By default the entire file is one secret, including any line ending. A file whose lines begin with
//! `base64:` holds one encoded secret per line. The first is used for signing and all are accepted, so nodes
//! can switch to a new secret one at a time.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

/// Minimum length of a secret, in bytes.
const SHORTEST: usize = 16;
/// Maximum number of secrets in a file. A rotation needs two, and each secret adds to the cost of rejecting a
/// forged frame.
const MOST: usize = 8;
/// Prefix of each line in a file with several secrets.
const IN_BASE64: &str = "base64:";

/// The secrets of a cluster. If there are none, nothing is signed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secrets(Vec<Bytes>);

impl Secrets {
    /// Parses the content of a secret file.
    ///
    /// # Errors
    /// A description of the problem, with the line number.
    pub fn parse(file: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(file).unwrap_or_default();
        if !text.lines().any(|line| line.starts_with(IN_BASE64)) {
            return Ok(Secrets(vec![long_enough(Bytes::copy_from_slice(file))?]));
        }
        let count = text.lines().count();
        if count > MOST {
            return Err(format!("has {count} lines, but at most {MOST} are allowed: each line is a secret"));
        }
        let secrets = (1..).zip(text.lines()).map(|(number, line)| {
            of_line(line).map_err(|wrong| format!("line {number} {wrong}: each line is a secret"))
        });
        Ok(Secrets(secrets.collect::<Result<_, _>>()?))
    }

    /// Returns all secrets, the signing secret first.
    pub fn all(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|secret| &**secret)
    }

    /// Returns whether there are no secrets.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the secret that this node signs with.
    pub(crate) fn signing(&self) -> Option<&[u8]> {
        self.all().next()
    }
}

impl fmt::Debug for Secrets {
    /// Omits the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} secrets", self.0.len())
    }
}

fn long_enough(secret: Bytes) -> Result<Bytes, String> {
    match secret.len() {
        SHORTEST.. => Ok(secret),
        length => Err(format!("has {length} bytes, at least {SHORTEST} are needed")),
    }
}

/// Decodes one line of a file with several secrets.
fn of_line(line: &str) -> Result<Bytes, String> {
    let Some(encoded) = line.strip_prefix(IN_BASE64) else {
        return Err(format!("does not begin with {IN_BASE64}, although another line does"));
    };
    let secret = BASE64.decode(encoded).map_err(|_| format!("has invalid Base64 after {IN_BASE64}"))?;
    if secret.starts_with(IN_BASE64.as_bytes()) {
        return Err("is Base64-encoded twice".into());
    }
    long_enough(secret.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "the old secret of all\n";
    const NEW: &str = "a new secret for all\n";

    fn parse(file: impl AsRef<[u8]>) -> Secrets {
        Secrets::parse(file.as_ref()).unwrap()
    }

    fn line(secret: &str) -> String {
        format!("{IN_BASE64}{}", BASE64.encode(secret))
    }

    #[test]
    fn entire_file_is_one_secret() {
        for file in [
            &b"sixteen bytes...\n"[..],
            b"with a space at its end \r\n",
            b"the first line of a long secret\nthe second line\n\n",
            &[0xff; 32],
        ] {
            assert_eq!(parse(file).all().collect::<Vec<_>>(), [file]);
        }
        assert!(Secrets::default().signing().is_none());
    }

    #[test]
    fn each_line_in_base64_is_the_secret_of_another_file() {
        for end in ["\n", "\r\n"] {
            let both = parse(format!("{}{end}{}{end}", line(OLD), line(NEW)));
            assert_eq!(both.all().collect::<Vec<_>>(), [OLD.as_bytes(), NEW.as_bytes()]);
            assert_eq!(both.signing(), parse(OLD).signing());
        }
    }

    #[test]
    fn invalid_file_is_rejected_with_the_line_and_the_reason() {
        let long = format!("{}\n", line(OLD)).repeat(MOST + 1);
        let mixed = format!("{}\n{NEW}", line(OLD));
        let gap = format!("{}\n\n{}", line(OLD), line(NEW));
        let twice = format!("{}\n{}\n", line(NEW), line(&line(OLD)));
        for (file, says) in [
            ("", "has 0 bytes, at least 16"),
            ("too short\n", "has 10 bytes, at least 16"),
            ("base64:AAAA\n", "line 1 has 3 bytes, at least 16"),
            ("base64:secret!\n", "line 1 has invalid Base64"),
            (&mixed, "line 2 does not begin with base64:"),
            (&gap, "line 2 does not begin with base64:"),
            (&twice, "line 2 is Base64-encoded twice"),
            (&long, "has 9 lines, but at most 8 are allowed"),
        ] {
            let error = Secrets::parse(file.as_bytes()).unwrap_err();
            assert!(error.starts_with(says), "{error}");
        }
    }

    #[test]
    fn no_secret_is_shown() {
        assert_eq!(format!("{:?}", parse(format!("{}\n{}", line(OLD), line(NEW)))), "2 secrets");
    }
}
