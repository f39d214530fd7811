//! `odgm lock` with real commands: exit codes, signals, a lost lock, and a killed holder.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, ChildStdout, Command, Stdio};

use odgm_harness::{Node, eventually, program, stderr, stdout};
use rustix::process::{Pid, Signal, kill_process};

use crate::coordination::waiters;

/// A running `odgm lock`, which is killed when dropped.
struct Holder(Child, BufReader<ChildStdout>);

impl Holder {
    fn start(node: &Node, ttl: &str, script: &str) -> Self {
        let mut command = Command::new(program());
        command.args([
            "lock",
            "default/dock",
            "--ttl",
            ttl,
            "--connect",
            node.endpoint(),
            "--",
            "sh",
            "-c",
            script,
        ]);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Holder(child, output)
    }

    fn line(&mut self) -> String {
        self.1.by_ref().lines().next().unwrap().unwrap()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Returns the exit code, once no process has the output open any more.
    fn exit_code(mut self) -> Option<i32> {
        self.1.read_to_end(&mut Vec::new()).unwrap();
        self.0.wait().unwrap().code()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn exit_code_and_token_are_passed_on_and_the_lock_is_released() {
    let node = Node::start();
    let run = |command: &[&str]| {
        node.run(&[&["lock", "default/dock", "--ttl", "1h", "--wait", "0", "--"], command].concat())
    };
    let [first, second] = [7, 0].map(|code| {
        let output = run(&["sh", "-c", &format!("echo $ODGM_LOCK_TOKEN; exit {code}")]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        stdout(&output).trim().parse::<u64>().unwrap()
    });
    assert!(first < second);
    assert_eq!(run(&["sh", "-c", "kill -9 $$"]).status.code(), Some(137));
    let missing = run(&["./no-such-program", "--help"]);
    assert!(
        missing.status.code() == Some(127) && stderr(&missing).contains("no-such-program"),
        "{missing:?}"
    );
    node.done(&["put", "default/dock", "taken"]);
    assert!(node.refused(&["lock", "default/dock", "--wait", "0", "--", "true"]).contains("EXISTS"));
    node.done(&["delete", "default/dock"]);
    let mut holder = Holder::start(&node, "1h", "echo started; sleep 600");
    holder.line();
    assert!(node.refused(&["lock", "default/dock", "--wait", "0", "--", "true"]).contains("LOCKED"));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_stops_with_its_lock_and_the_next_caller_takes_over() {
    let node = Node::start();
    let mut killed = Holder::start(&node, "5s", "echo started; exec sleep 600");
    killed.line();
    let interrupted = Holder::start(&node, "1h", "echo started");
    eventually("one caller waits", async || waiters(&node, "default").await == Some(1)).await;
    interrupted.signal(Signal::TERM);
    assert_eq!(interrupted.exit_code(), Some(143));
    assert_eq!(waiters(&node, "default").await, Some(0));

    // This command ignores SIGTERM, and so does a descendant whose parent has exited.
    let mut stubborn = Holder::start(&node, "5s", "trap '' TERM; (sleep 600 &); echo started; sleep 600");
    killed.signal(Signal::KILL);
    assert_eq!(killed.exit_code(), None);
    stubborn.line();
    node.done(&["delete", "default/dock"]);
    assert_eq!(stubborn.exit_code(), Some(75));

    let mut polite =
        Holder::start(&node, "1h", "trap 'exit 9' TERM; echo started; while :; do sleep 1; done");
    polite.line();
    polite.signal(Signal::TERM);
    assert_eq!(polite.exit_code(), Some(9));
    assert!(node.refused(&["get", "default/dock"]).contains("NOT_FOUND"));
}

#[test]
fn no_descendant_outlives_the_lock_however_its_holder_ends() {
    let node = Node::start();
    for (signal, to_guard) in [
        (Signal::TERM, false),
        (Signal::USR1, false),
        (Signal::KILL, false),
        (Signal::STOP, false),
        (Signal::KILL, true),
    ] {
        let worker = "trap \"sleep 0.5; exit\" TERM; echo $$; while :; do sleep 0.1; done";
        let mut holder = Holder::start(&node, "3s", &format!("echo $PPID; setsid sh -c '{worker}' & wait"));
        let (guard, worker) = (Pid::from_raw(holder.line().parse().unwrap()).unwrap(), holder.line());
        if to_guard {
            kill_process(guard, signal).unwrap()
        } else {
            holder.signal(signal)
        }
        let next =
            node.run(&["lock", "default/dock", "--", "test", "!", "-e", &format!("/proc/{worker}/cwd")]);
        assert!(next.status.success(), "{signal:?} {to_guard}: {next:?}");
    }
}

#[test]
fn the_program_uses_no_huge_pages_and_its_command_still_may() {
    let node = Node::start();
    let mut holder = Holder::start(&node, "5s", "grep -h THP_enabled /proc/$PPID/status /proc/self/status");
    assert_eq!(holder.line(), "THP_enabled:\t0");
    let own = std::fs::read_to_string("/proc/self/status").unwrap();
    assert_eq!(Some(holder.line().as_str()), own.lines().find(|line| line.starts_with("THP_enabled")));
    assert_eq!(holder.exit_code(), Some(0));
}
