//! Requests with curl.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};

use odgm_harness::Node;
use serde_json::Value;

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: String,
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("{self:?}"))
    }

    pub(crate) fn lines(&self) -> Vec<Value> {
        assert_eq!(self.status, 200, "{self:?}");
        self.body.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the status and the code of a refusal.
    pub(crate) fn refusal(&self) -> String {
        format!("{} {}", self.status, self.json()["code"].as_str().unwrap_or_default())
    }
}

fn command(url: &str, options: &[&str]) -> Command {
    let mut command = Command::new("curl");
    command.args(["--silent", "--globoff", "--noproxy", "*", "--max-time", "120", "--header", "Expect:"]);
    command.args(options).arg(url);
    command
}

/// The status is 0 if there was no response.
pub(crate) fn curl_url(url: &str, options: &[&str]) -> Reply {
    let output = command(url, options).arg("--include").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
    let status = head.split(' ').nth(1).map_or(0, |status| status.parse().unwrap());
    Reply { status, head: head.to_owned(), body: body.to_owned() }
}

pub(crate) fn curl(node: &Node, path: &str, options: &[&str]) -> Reply {
    curl_url(&format!("http://{}/{path}", node.http.address()), options)
}

/// An open stream of server-sent events.
pub(crate) struct Stream {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    pub(crate) last_id: String,
}

impl Stream {
    /// Returns once the node has subscribed, or `None` if it refuses.
    pub(crate) fn open(node: &Node, path: &str, options: &[&str]) -> Option<Self> {
        let mut command = command(&format!("http://{}/{path}", node.http.address()), options);
        command.args(["--fail", "--no-buffer", "--header", "Accept: text/event-stream"]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut stream = Stream { child, lines, last_id: String::new() };
        stream.frame().filter(|(kind, _)| kind != "busy").map(|_| stream)
    }

    fn frame(&mut self) -> Option<(String, Value)> {
        let (mut kind, mut data) = (String::new(), Value::Null);
        loop {
            match self.lines.next()?.unwrap().split_once(": ") {
                None => return Some((kind, data)),
                Some(("id", id)) => self.last_id = id.to_owned(),
                Some(("event", name)) => kind = name.to_owned(),
                Some(("data", json)) => data = serde_json::from_str(json).unwrap(),
                Some(_) => {}
            }
        }
    }

    /// Returns the name and the data of the next event, or `None` at the end.
    pub(crate) fn event(&mut self) -> Option<(String, Value)> {
        std::iter::from_fn(|| self.frame()).find(|(kind, _)| !kind.is_empty())
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let _ = self.child.kill();
        self.child.wait().unwrap();
    }
}
