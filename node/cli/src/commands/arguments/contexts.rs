//! Named contexts: connection settings for several clusters, stored in a per-user file. They supply argument
//! defaults: an environment variable overrides them, and an argument overrides both.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use odgm_node_daemon::config::Document;
use serde::Deserialize;

use super::endpoints;

/// The environment variable that names the file.
const FILE: &str = "ODGM_CONTEXTS";

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Contexts {
    /// The context to use if none is specified.
    current: Option<String>,
    contexts: BTreeMap<String, Context>,
}

/// Values for the arguments of the same names.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(in crate::commands) struct Context {
    pub(in crate::commands) connect: Vec<String>,
    pub(in crate::commands) root: Option<String>,
    pub(in crate::commands) user: Option<String>,
    pub(in crate::commands) password_file: Option<PathBuf>,
    pub(in crate::commands) cacert: Option<PathBuf>,
    pub(in crate::commands) cert: Option<PathBuf>,
    pub(in crate::commands) key: Option<PathBuf>,
}

impl Contexts {
    /// Reads the file. Returns `None` if it does not exist.
    fn read(file: &Path) -> Result<Option<Self>, String> {
        let bytes = match std::fs::read(file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("{}: {error}", file.display())),
        };
        let document = Document::parse(Some(file.display().to_string()), &bytes);
        let read = document.and_then(|document| document.read::<Contexts>());
        Ok(Some(read.map_err(|error| error.to_string())?.0))
    }

    /// Returns a context, with its paths resolved against the directory of the file.
    fn select(mut self, name: &str, file: &Path) -> Result<Context, String> {
        let Some(mut context) = self.contexts.remove(name) else {
            let known: Vec<String> = self.contexts.into_keys().collect();
            return Err(format!(
                "{} has no context {name:?}; available: {}",
                file.display(),
                known.join(", ")
            ));
        };
        let dir = file.parent().unwrap_or_else(|| Path::new(""));
        for path in [&mut context.password_file, &mut context.cacert, &mut context.cert, &mut context.key] {
            *path = path.take().map(|path| dir.join(path));
        }
        Ok(context)
    }
}

impl Context {
    /// Returns the defaults by argument id.
    fn defaults(self) -> Vec<(&'static str, Vec<OsString>)> {
        let texts = |texts: Vec<String>| texts.into_iter().map(OsString::from).collect::<Vec<_>>();
        let path = |path: Option<PathBuf>| path.map(PathBuf::into_os_string).into_iter().collect();
        let mut defaults = vec![
            ("connect", texts(self.connect)),
            ("root", texts(self.root.into_iter().collect())),
            ("user", texts(self.user.into_iter().collect())),
            ("password_file", path(self.password_file)),
            ("cacert", path(self.cacert)),
            ("cert", path(self.cert)),
            ("private_key", path(self.key)),
        ];
        defaults.retain(|(_, values)| !values.is_empty());
        defaults
    }
}

/// Returns the path of the user's contexts file, or `None` for a user without a home directory.
pub(in crate::commands) fn file() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    directory(FILE).or_else(|| {
        let config = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")));
        Some(config?.join("odgm/contexts.yaml"))
    })
}

/// Returns the command with the defaults of the chosen context, or of the file's `current` context. Returns
/// `None` if there is neither.
///
/// # Errors
/// Fails if the file is invalid or the context does not exist.
pub(super) fn apply(
    command: fn() -> Command,
    chosen: Option<&str>,
    file: Option<PathBuf>,
) -> Result<Option<Command>, String> {
    let contexts = file.as_deref().map(Contexts::read).transpose()?.flatten();
    let (Some(mut contexts), Some(path)) = (contexts, file.as_deref()) else {
        return chosen
            .map_or(Ok(None), |name| Err(format!("--context {name}: {}", missing(file.as_deref()))));
    };
    let Some(name) = chosen.map(str::to_owned).or_else(|| contexts.current.take()) else { return Ok(None) };
    let defaults = contexts.select(&name, path)?.defaults();
    let with = |command: Command, (id, values)| command.mut_arg(id, |arg| arg.default_values(values));
    Ok(Some(defaults.into_iter().fold(command(), with)))
}

/// Warns of each variable that replaces a setting of the named context with another value.
pub(super) fn warn_of_variables(name: &str, command: &Command, matches: &ArgMatches) {
    // Endpoints have several spellings, so they are compared in their complete form.
    let without_endpoints = || Contexts::read(&file()?).ok()??.select(name, &file()?).ok();
    for (id, values) in named(name, file()).ok().or_else(without_endpoints).unwrap_or_default().defaults() {
        let (setting, differs) = match id {
            "connect" => (
                "endpoints",
                matches.get_many::<String>(id).is_some_and(|used| used.map(OsStr::new).ne(&values)),
            ),
            _ => ("setting", matches.get_raw(id).is_some_and(|used| used.ne(&values))),
        };
        let variable = command.get_arguments().find(|it| it.get_id() == id).and_then(|it| it.get_env());
        if let Some(variable) =
            variable.filter(|_| differs && matches.value_source(id) == Some(ValueSource::EnvVariable))
        {
            crate::output::say(&format!(
                "warning: {} overrides the {setting} of the context {name}",
                variable.display()
            ));
        }
    }
}

/// Returns the settings of a second cluster, with complete endpoints. No argument or variable overrides them.
///
/// # Errors
/// Fails if the file is invalid, or if the context does not exist or has no valid endpoints.
pub(super) fn named(name: &str, file: Option<PathBuf>) -> Result<Context, String> {
    let file = file.ok_or_else(|| missing(None))?;
    let mut context = Contexts::read(&file)?.ok_or_else(|| missing(Some(&file)))?.select(name, &file)?;
    let complete = |text: &str| {
        endpoints::complete(text).map_err(|allowed| format!("invalid endpoint {text:?}: {allowed}"))
    };
    let endpoints = context.connect.iter().flat_map(|list| list.split(',')).map(complete);
    context.connect = endpoints.collect::<Result<_, _>>()?;
    if context.connect.is_empty() {
        return Err(format!("the context has no `connect` in {}", file.display()));
    }
    Ok(context)
}

/// Explains why there is no contexts file.
fn missing(file: Option<&Path>) -> String {
    let cause = match file {
        Some(file) => format!("{} does not exist", file.display()),
        None => "cannot locate the contexts file because HOME is not set".to_owned(),
    };
    format!("{cause} ({FILE} can name another file)")
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches};

    use super::*;
    use crate::commands::arguments::{Cli, Common};

    const FILE: &str = "
current: site
contexts:
  site:
    connect: [10.0.0.1:7447, 10.0.0.2:7447]
    user: alice
    password_file: alice.password
  lab: {connect: ['tcp/lab:7447'], cacert: /etc/lab.pem}
";

    /// Returns the options that a command receives with the given contexts file.
    fn read(file: &str, chosen: Option<&str>, arguments: &[&str]) -> Result<Common, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("contexts.yaml");
        std::fs::write(&path, file).unwrap();
        let command = apply(Cli::command, chosen, Some(path))?.unwrap_or_else(Cli::command);
        let line = ["odgm", "get", "users/alice"].iter().chain(arguments);
        let matches = command.try_get_matches_from(line).map_err(|error| error.to_string())?;
        let mut common = Cli::from_arg_matches(&matches).unwrap().common;
        common.password_file = common.password_file.map(|file| file.strip_prefix(dir.path()).unwrap().into());
        Ok(common)
    }

    #[test]
    fn context_supplies_options_missing_from_the_arguments() {
        let site = read(FILE, None, &[]).unwrap();
        assert_eq!(site.connect, ["tcp/10.0.0.1:7447", "tcp/10.0.0.2:7447"]);
        assert_eq!(
            (site.user.as_deref(), site.password_file),
            (Some("alice"), Some("alice.password".into()))
        );
        let lab = read(FILE, Some("lab"), &["--user", "bob"]).unwrap();
        assert_eq!((lab.connect, lab.user.as_deref()), (vec!["tcp/lab:7447".to_owned()], Some("bob")));
        assert_eq!(lab.cacert, Some("/etc/lab.pem".into()));
        let none = read("contexts: {}", None, &[]).unwrap();
        assert_eq!((none.connect, none.user), (vec!["tcp/127.0.0.1:7447".to_owned()], None));
    }

    #[test]
    fn invalid_context_is_reported() {
        for (file, chosen, reason) in [
            (FILE, Some("home"), "has no context \"home\"; available: lab, site"),
            ("contexts: {a: {conect: []}}", None, "contexts.a.conect"),
            ("contexts: {a: {connect: ['10.0.0.1:']}}", Some("a"), "10.0.0.1:"),
            ("a: [", None, "invalid YAML"),
        ] {
            let refused = read(file, chosen, &[]).unwrap_err();
            assert!(refused.contains(reason), "{refused}");
        }
        assert!(apply(Cli::command, None, None).unwrap().is_none());
        assert!(apply(Cli::command, Some("a"), None).unwrap_err().contains("HOME"));
    }
}
