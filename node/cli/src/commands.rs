//! The command line: parses the arguments, runs the command, prints the result and returns the exit code.

mod access;
mod administration;
mod aligned;
mod apply;
mod arguments;
mod backup;
mod bench;
mod captured;
mod changes;
mod check;
mod configuration;
mod delete;
mod demo;
mod description;
mod doctor;
mod export;
mod file;
mod fleet;
pub(crate) mod fuzz;
mod health;
mod history;
mod import;
mod kubernetes;
mod list;
mod lock;
mod losses;
mod manual;
mod messages;
mod mirror;
mod objects;
mod progress;
mod put_back;
mod recover;
mod repartition;
mod restore;
mod retention;
mod ros_types;
mod scratch;
mod series;
mod session;
mod signals;
mod slow;
mod snapshot;
mod start;
mod status;
mod undo;
mod watch;

use std::process::ExitCode;

use odgm_bench::Bench;
pub use odgm_bench::{BenchCompare, BenchEvents, BenchKv, BenchStorage, EventsPart};

use arguments::{Access, Cluster, Collection, Command, Config, Snapshot};
pub use arguments::{Cli, Common};

use odgm_node_daemon::process::telemetry::{self, LogFormat, Program};
use odgm_shard_client::GridClient;

use crate::output::{self, Failure};

/// Runs the program with the arguments of the process.
pub fn main() -> ExitCode {
    // Most of a huge page would be empty, and the kernel would fill freed pages again. An old kernel lacks the option.
    let _ = odgm_transport::platform::allow_huge_pages(false);
    let cli = match Cli::read(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => {
            // Help and version are printed to stdout and are not errors.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { output::USAGE } else { output::DONE });
        }
    };
    odgm_node_daemon::process::crash::end_on_panic();
    ExitCode::from(run(cli))
}

fn run(cli: Cli) -> u8 {
    let (program, log_format) = match &cli.command {
        Command::Start(start) => (Program::Node, start.log_format),
        Command::LockedCommand(locked) => return lock::execute(locked),
        _ => (Program::Command, LogFormat::Text),
    };
    telemetry::log_to_stderr(program, log_format);
    if program == Program::Node {
        start::prepare_allocator();
    }
    // Commands that serve queries need more zenoh threads. zenoh reads the thread count from an environment
    // variable at startup, so the program re-executes itself.
    let serves = matches!(
        &cli.command,
        Command::Start(_)
            | Command::Bench(Bench::Kv(_) | Bench::Compare(_) | Bench::Events(_) | Bench::EchoServer { .. })
    );
    // A large write to a frozen node blocks one of zenoh's sending threads.
    let loads = matches!(
        &cli.command,
        Command::Import(_) | Command::Restore(_) | Command::Mirror(_) | Command::Sync(_) | Command::File(_)
    );
    if (serves || loads)
        && let Err(error) = odgm_transport::zenoh::prepare_runtime()
    {
        tracing::warn!(%error, "failed to configure zenoh threads; using the defaults");
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            Failure::Refused(format!("failed to start threads: {error}")).report(cli.common.output);
            return output::REFUSED;
        }
    };
    let format = cli.common.output;
    let outcome = runtime.block_on(dispatch(cli));
    telemetry::flush_log();
    let code = match outcome {
        Ok(code) => code,
        Err(failure) => {
            failure.report(format);
            failure.code()
        }
    };
    // The threads of a hung session must not keep the process alive.
    runtime.shutdown_timeout(std::time::Duration::from_millis(200));
    code
}

async fn dispatch(cli: Cli) -> Result<u8, Failure> {
    let Cli { common, command } = cli;
    match command {
        Command::Start(start) => return Box::pin(start::run(start, common.output)).await,
        Command::Demo => Box::pin(demo::run()).await?,
        Command::Config(Config::Show(layers)) => configuration::show(&layers, common.output)?,
        Command::Config(Config::Check(layers)) => configuration::check(&layers, common.output)?,
        Command::Access(Access::Test(test)) => return access::test(&test, common.output),
        Command::Kubernetes(command) => kubernetes::run(&common, command).await?,
        Command::Completions { shell } => manual::completions(shell)?,
        Command::Man { dir } => manual::man(dir.as_deref())?,
        Command::Version => manual::version(common.output)?,
        Command::Bench(bench) => bench::run(&common, bench).await?,
        Command::Snapshot(Snapshot::Verify { file }) => snapshot::verify(common.output, &file)?,
        Command::Backup(backup) => backup::run(&common, backup).await?,
        Command::Restore(restore) => restore::run(&common, restore).await?,
        Command::Recover(recover) => recover::run(&common, recover).await?,
        Command::Import(import) => import::run(&common, import).await?,
        Command::Export(export) => export::run(&common, export).await?,
        Command::File(file) => Box::pin(file::run(&common, file)).await?,
        Command::Mirror(mirror) => mirror::run(&common, mirror).await?,
        Command::Sync(sync) => Box::pin(mirror::sync::run(&common, sync)).await?,
        Command::Lock(lock) => return lock::run(&common, lock).await,
        Command::Doctor(arguments) => return doctor::run(&arguments, common.output),
        Command::Cluster(Cluster::Check { collection }) => return check::run(&common, collection).await,
        mut command => {
            match &mut command {
                Command::Put(put) => objects::prepare_put(put)?,
                Command::Delete(delete) => delete::check(delete)?,
                Command::Collection(Collection::Delete { name, yes: false, .. }) => {
                    administration::ask_before_delete(name)?;
                }
                _ => {}
            }
            let is_one = takes_one_rid(&command);
            let client = match command {
                Command::Status(_) | Command::Cluster(Cluster::Status(_)) => {
                    session::observe(&common).await?
                }
                _ => session::open(&common).await?,
            };
            let done = tokio::select! {
                done = ask(&client, &common, command) => done,
                never = session::report_wrong_root(&client, &common) => match never {},
            };
            let done = health::explain(&client, done).await;
            session::close(client).await;
            done.map_err(|failure| if is_one { failure } else { failure.without_rid() })?;
        }
    }
    Ok(output::DONE)
}

/// Whether the command sends a single request, so that the request id of a failure can be given as `--rid`.
fn takes_one_rid(command: &Command) -> bool {
    match command {
        Command::Delete(delete) => matches!(delete.keys.as_slice(), [key] if key.key().is_some()),
        Command::Snapshot(_) | Command::PutBack(_) | Command::Undo(_) | Command::Fleet { .. } => false,
        _ => true,
    }
}

async fn ask(client: &GridClient, common: &Common, mut command: Command) -> Result<(), Failure> {
    let format = common.output;
    let client = &client.at(match &command {
        Command::Get(get) => get.at,
        Command::List(list) => list.at,
        _ => None,
    });
    if let Command::History(history) = &command
        && let Some(found) = Box::pin(series::find(client, history)).await?
    {
        return Box::pin(series::print(client, format, found, history)).await;
    }
    let hidden = Box::pin(captured::resolve(client, &mut command)).await?;
    match command {
        Command::Get(get) => objects::get(client, format, get).await,
        Command::Put(put) => objects::put(client, format, put).await,
        Command::Delete(delete) => delete::run(client, format, delete).await,
        Command::Increment(increment) => objects::increment(client, format, increment).await,
        Command::Touch(touch) => objects::touch(client, format, touch).await,
        Command::Merge(merge) => objects::merge(client, format, merge).await,
        Command::PutBack(arguments) => Box::pin(put_back::run(client, format, arguments)).await,
        Command::List(list) => list::list(client, format, list).await,
        Command::Watch(watch) => watch::watch(client, format, watch).await,
        Command::History(history) => Box::pin(history::run(client, format, history)).await,
        Command::Undo(undo) => Box::pin(undo::run(client, format, undo)).await,
        Command::Txn(txn) => objects::txn(client, format, txn).await,
        Command::Meta { collection } => administration::meta(client, format, &collection).await,
        Command::Collection(command) => administration::collection(client, format, command).await,
        Command::Cluster(Cluster::Status(arguments)) | Command::Status(arguments) => {
            status::run(client, format, arguments).await
        }
        Command::Cluster(Cluster::Finalize) => administration::finalize(client, format).await,
        Command::Cluster(Cluster::Losses { dismiss }) => losses::run(client, format, dismiss).await,
        Command::Fleet { command } => Box::pin(fleet::run(client, common, command)).await,
        Command::Node(command) => administration::node(client, format, command).await,
        Command::Shard(command) => administration::shard(client, format, command).await,
        Command::Snapshot(Snapshot::List { shard }) => snapshot::list(client, format, &shard).await,
        Command::Snapshot(Snapshot::Export { shard, file }) => {
            snapshot::export(client, format, &shard, &file).await
        }
        Command::Snapshot(Snapshot::Import { file, collection, overwrite }) => {
            snapshot::import(client, format, &file, &collection, overwrite).await
        }
        Command::Access(Access::Whoami) => access::whoami(client, common).await,
        Command::Start(_)
        | Command::Demo
        | Command::Config(_)
        | Command::Access(Access::Test(_))
        | Command::Kubernetes(_)
        | Command::Bench(_)
        | Command::Cluster(Cluster::Check { .. })
        | Command::Completions { .. }
        | Command::Man { .. }
        | Command::Version
        | Command::Backup(_)
        | Command::Restore(_)
        | Command::Recover(_)
        | Command::Import(_)
        | Command::Export(_)
        | Command::File(_)
        | Command::Mirror(_)
        | Command::Sync(_)
        | Command::Lock(_)
        | Command::LockedCommand(_)
        | Command::Snapshot(Snapshot::Verify { .. })
        | Command::Doctor(_) => Ok(()),
    }?;
    Box::pin(captured::delete_hidden(client, hidden)).await
}
