//! Requests on a plain TCP connection.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Instant;

use odgm_harness::{DEADLINE, Node};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A connection that stays open, and reads only what it is asked to.
pub(crate) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(node: &Node) -> Self {
        let files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
        let stream = TcpStream::connect(node.http.address()).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        Connection(BufReader::new(stream))
    }

    pub(crate) fn send(mut self, head: &str, body: &[u8]) -> Self {
        let request = [head.as_bytes(), b"\r\nHost: localhost\r\n\r\n", body].concat();
        self.0.get_mut().write_all(&request).unwrap();
        self
    }

    /// Returns the next line that contains the text.
    pub(crate) fn line_with(&mut self, text: &str) -> String {
        // An idle stream keeps sending its id, so the read timeout alone would never end the wait.
        let began = Instant::now();
        let lines = (&mut self.0).lines().map(Result::unwrap);
        lines.take_while(|_| began.elapsed() < 2 * DEADLINE).find(|line| line.contains(text)).unwrap()
    }
}
