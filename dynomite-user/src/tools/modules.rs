//! The modules of the cluster's datastores. A temporary datastore needs them to read a backup that has their types.
//!
//! Their paths come from this node's datastore or from the operator. A backup must not name code that is run.

use std::path::{Path, PathBuf};

use dynomite_log::Value;

use super::copy::{self, Source};
use super::loader::Loader;
use crate::config::Config;
use crate::daemon::conversation::with_datastore;

#[derive(Clone)]
pub struct Module {
    pub name: String,
    /// `None`: the datastore does not say, or this host has no such file.
    pub path: Option<PathBuf>,
    pub arguments: Vec<String>,
}

/// Returns the modules that this node's datastore has loaded, without those that are a part of its program.
pub fn of_datastore(config: &Config) -> anyhow::Result<Vec<Module>> {
    let list = |server| Source::new(server, None).read(&[b"MODULE", b"LIST"]);
    // A Job of the Helm chart reaches a datastore only through its node.
    let reply = match with_datastore(config, &config.datastore.address) {
        Ok(datastore) => list(datastore)?,
        Err(_) => list(copy::with_cluster(config)?)?,
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let module = |module: &Value<'_>| {
        let field = |name: &[u8]| {
            module.list().as_chunks::<2>().0.iter().find(|pair| pair[0].text() == Some(name)).map(|pair| &pair[1])
        };
        let (name, path) = (text(field(b"name")?.text()?), field(b"path").and_then(Value::text).map(text));
        let is_built_in = path.as_ref().is_some_and(|path| path.is_empty() || *path == name);
        let path = path.map(PathBuf::from).filter(|path| path.is_absolute() && path.is_file());
        let arguments = field(b"args").map_or_default(Value::texts).into_iter().map(text).collect();
        (!is_built_in).then_some(Module { name, path, arguments })
    };
    Ok(Value::of(&reply).list().iter().filter_map(module).collect())
}

/// Returns those modules with which a program starts. It refuses one that it loads by itself, as a wrapper script may.
pub fn accepted_by(program: &Path, modules: &[Module], client: &Config) -> Vec<Module> {
    let mut accepted = Vec::new();
    for module in modules {
        accepted.push(module.clone());
        if Loader::start(program, &options(&accepted), None, client).is_err() {
            accepted.pop();
        }
    }
    accepted
}

/// Returns the options with which a datastore loads these modules.
pub fn options(modules: &[Module]) -> Vec<String> {
    let of = |module: &Module| {
        Some([vec!["--loadmodule".to_owned(), module.path.as_ref()?.display().to_string()], module.arguments.clone()])
    };
    modules.iter().filter_map(of).flatten().flatten().collect()
}
