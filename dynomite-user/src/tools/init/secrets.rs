//! The password, the token and the CA of a cluster, and their rotation.
//!
//! A running cluster needs a rotation in steps, because its nodes get their files one after the other. Each step works beside the
//! one before it, and `init` asks the nodes whether they have that one.
//!
//! | step | password | CA |
//! |---|---|---|
//! | 1 | the nodes accept the old and the new one | the nodes trust the old and the new one |
//! | 2 | they accept only the new one | their certificates are from the new one |
//! | 3 | | they trust only the new one |

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use dynomite_tls::authority::{self, Authority};

use super::plan::{Plan, PlannedNode};
use super::{Texts, node_config, stats_port};
use crate::admin::{api, client};
use crate::config::Passwords;
use crate::random_text::random_hex;

const PASSWORD: &str = "password";
const NEXT_PASSWORD: &str = "password.next";
const TOKEN: &str = "admin_token";
const CA: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
const NEXT_CA_KEY: &str = "ca.next.key";

/// The nodes read changed files within this time.
const UPTAKE_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Rotation {
    /// Issue new certificates for all nodes; one step
    Certificates,
    /// Replace the password of clients and datastores; two steps
    Password,
    /// Replace the CA and all certificates; three steps
    Ca,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum RotationStep {
    /// The nodes also accept a new password or CA
    Begin,
    /// The nodes get new certificates
    Issue,
    /// The nodes no longer accept the old password or CA
    Finish,
    /// Undo `begin`: the nodes accept only the old password or CA again
    Cancel,
}

impl RotationStep {
    fn name(self) -> &'static str {
        match self {
            RotationStep::Begin => "begin",
            RotationStep::Issue => "issue",
            RotationStep::Finish => "finish",
            RotationStep::Cancel => "cancel",
        }
    }
}

/// The files in the cluster's directory. The error of a file counts only when it is needed.
#[derive(Default)]
pub struct Secrets {
    files: BTreeMap<&'static str, Result<String, String>>,
    changed: Texts,
}

impl Secrets {
    pub fn create(plan: &Plan, password_file: Option<&Path>) -> anyhow::Result<Secrets> {
        let mut secrets = Secrets::default();
        secrets.set(TOKEN, random_hex::<16>()? + "\n");
        if plan.password {
            let given =
                password_file.map(Passwords::read).transpose().map_err(|why| anyhow!("--password-file {why}"))?;
            secrets.set(PASSWORD, given.map_or_else(random_hex::<16>, |given| Ok(given.current))? + "\n");
        }
        if plan.tls {
            let created = authority::create(&plan.name)?;
            secrets.set(CA, created.certificate);
            secrets.set(CA_KEY, created.key);
        }
        Ok(secrets)
    }

    pub fn read(plan: &Plan, root: &Path) -> Secrets {
        let mut files = BTreeMap::new();
        let is_used = |name: &&str| ![NEXT_PASSWORD, NEXT_CA_KEY].contains(name) || root.join(name).exists();
        let is_planned = |name: &&str| if *name == TOKEN { plan.has_admin_token() } else { plan.password };
        for name in [PASSWORD, NEXT_PASSWORD, TOKEN].into_iter().filter(is_planned).filter(is_used) {
            let line = Passwords::read(&root.join(name)).map(|line| line.current + "\n");
            files.insert(name, line.map_err(|why| format!("the cluster's {name} {why}")));
        }
        for name in [CA, CA_KEY, NEXT_CA_KEY].into_iter().filter(|_| plan.tls).filter(is_used) {
            files.insert(name, dynomite_tls::pem_text(&root.join(name)));
        }
        Secrets { files, changed: Texts::new() }
    }

    /// Returns the files of the cluster's directory that must be written.
    pub fn into_changed(self) -> Texts {
        self.changed
    }

    fn get(&self, name: &str) -> anyhow::Result<String> {
        self.files.get(name).with_context(|| format!("{name} is missing"))?.clone().map_err(anyhow::Error::msg)
    }

    fn set(&mut self, name: &'static str, text: String) {
        self.changed.push((name.into(), text.clone()));
        self.files.insert(name, Ok(text));
    }

    /// Gives a file the content of another one, which is deleted.
    fn promote(&mut self, next: &'static str, name: &'static str) -> anyhow::Result<()> {
        self.set(name, self.get(next)?);
        self.delete(next);
        Ok(())
    }

    fn delete(&mut self, name: &'static str) {
        self.changed.push((name.into(), String::new()));
        self.files.remove(name);
    }

    fn authority(&self, key: &str) -> anyhow::Result<Authority> {
        Authority::of(&self.get(CA)?, &self.get(key)?).map_err(|why| anyhow!("{CA} and {key} cannot be used: {why}"))
    }

    fn password_file(&self) -> anyhow::Result<(&'static str, String)> {
        let line = |name| self.get(name).map(|text| text.trim_end_matches('\n').to_owned());
        let next = self.files.contains_key(NEXT_PASSWORD).then(|| line(NEXT_PASSWORD)).transpose()?;
        Ok((PASSWORD, Passwords { current: line(PASSWORD)?, next }.text()))
    }

    fn certificate_files(&self, node: &PlannedNode) -> anyhow::Result<Vec<(&'static str, String)>> {
        let issued = self.authority(CA_KEY)?.issue(&node.host)?;
        Ok(vec![(CA, self.get(CA)?), ("node.crt", issued.certificate), ("node.key", issued.key)])
    }

    /// Returns the secrets of a new node.
    pub fn files_of(&self, node: &PlannedNode) -> anyhow::Result<Vec<(&'static str, String)>> {
        let mut files = if self.files.contains_key(CA) { self.certificate_files(node)? } else { Vec::new() };
        if self.files.contains_key(PASSWORD) {
            files.push(self.password_file()?);
        }
        if self.files.contains_key(TOKEN) {
            files.push((TOKEN, self.get(TOKEN)?));
        }
        Ok(files)
    }

    fn next_step(&self, what: Rotation, plan: &Plan) -> RotationStep {
        match what {
            Rotation::Certificates => RotationStep::Issue,
            Rotation::Password if self.files.contains_key(NEXT_PASSWORD) => RotationStep::Finish,
            Rotation::Ca if self.files.contains_key(NEXT_CA_KEY) => RotationStep::Issue,
            Rotation::Ca if plan.trusts_old_ca => RotationStep::Finish,
            Rotation::Password | Rotation::Ca => RotationStep::Begin,
        }
    }

    /// Returns the step to take. Only a rotation with a single step needs no name for it.
    fn choose_step(&self, what: Rotation, named: Option<RotationStep>, plan: &Plan) -> anyhow::Result<RotationStep> {
        let next = self.next_step(what, plan);
        ensure!(
            named.is_some() || matches!(what, Rotation::Certificates),
            "nothing was written, because this rotation needs --step; the next step is {}",
            next.name()
        );
        let step = named.unwrap_or(next);
        let follows_begin =
            matches!((what, next), (Rotation::Password, RotationStep::Finish) | (Rotation::Ca, RotationStep::Issue));
        ensure!(
            step == next || step == RotationStep::Cancel && follows_begin,
            "nothing was written, because the next step is {}, not {}",
            next.name(),
            step.name()
        );
        Ok(step)
    }

    /// Takes a step, and adds the nodes' changed files to `texts`. Returns what the operator does next.
    pub fn rotate(
        &mut self,
        (what, named): (Rotation, Option<RotationStep>),
        plan: &mut Plan,
        (root, is_forced): (&Path, bool),
        texts: &mut Texts,
    ) -> anyhow::Result<String> {
        match what {
            Rotation::Password => ensure!(plan.password, "the cluster was created without a password"),
            Rotation::Certificates | Rotation::Ca => ensure!(plan.tls, "the cluster was created without TLS"),
        }
        let nodes = plan.nodes.clone();
        let require = |state: &str, is_met: &dyn Fn(&api::Credentials) -> bool| {
            if is_forced { Ok(()) } else { ask_nodes(&nodes, root, (what, state), is_met) }
        };
        let (files, text): (&[&str], String) = match (what, self.choose_step(what, named, plan)?) {
            (Rotation::Certificates, _) => (&["node.crt", "node.key"], "The nodes have new certificates.".to_owned()),
            (Rotation::Password, RotationStep::Begin) => {
                require("finished the last rotation, or cannot rotate passwords", &|node| node.passwords == 1)?;
                self.set(NEXT_PASSWORD, random_hex::<16>()? + "\n");
                let new = root.join(NEXT_PASSWORD);
                (
                    &[PASSWORD],
                    format!(
                        "Step 1 of 2: the nodes and their datastores also accept the password in {}.",
                        new.display()
                    ),
                )
            }
            (Rotation::Password, RotationStep::Cancel) => {
                self.delete(NEXT_PASSWORD);
                (&[PASSWORD], "The rotation is cancelled: only the old password works.".to_owned())
            }
            (Rotation::Password, _) => {
                require("got the new password", &|node| node.passwords == 2)?;
                self.promote(NEXT_PASSWORD, PASSWORD)?;
                (&[PASSWORD], format!("Step 2 of 2: only the password in {} works.", root.join(PASSWORD).display()))
            }
            (Rotation::Ca, RotationStep::Issue) => {
                let name = self.authority(NEXT_CA_KEY)?.name;
                require("got the new ca.crt", &|node| node.authorities.contains(&name))?;
                self.promote(NEXT_CA_KEY, CA_KEY)?;
                plan.trusts_old_ca = true;
                (&["node.crt", "node.key"], "Step 2 of 3: the certificates are from the new CA.".to_owned())
            }
            (Rotation::Ca, RotationStep::Finish) => {
                let Authority { name, certificate, .. } = self.authority(CA_KEY)?;
                require("got its new certificate", &|node| node.issuer.as_ref() == Some(&name))?;
                self.set(CA, certificate);
                plan.trusts_old_ca = false;
                (&[CA], "Step 3 of 3: the nodes trust only the new CA.".to_owned())
            }
            (Rotation::Ca, RotationStep::Cancel) => {
                let (all, new) = (self.get(CA)?, self.authority(NEXT_CA_KEY)?.certificate);
                self.set(CA, all.replace(&new, ""));
                self.delete(NEXT_CA_KEY);
                (&[CA], "The rotation is cancelled: the nodes no longer trust the new CA.".to_owned())
            }
            (Rotation::Ca, RotationStep::Begin) => {
                let created = authority::create(&plan.name)?;
                self.set(CA, self.get(CA)? + &created.certificate);
                self.set(NEXT_CA_KEY, created.key);
                (&[CA], "Step 1 of 3: the nodes also trust a new CA.".to_owned())
            }
        };
        for node in &nodes {
            let all = match files {
                [PASSWORD] => vec![self.password_file()?],
                [CA] => vec![(CA, self.get(CA)?)],
                _ => self.certificate_files(node)?,
            };
            let changed = all.into_iter().filter(|(name, _)| files.contains(name));
            texts.extend(changed.map(|(name, text)| (Path::new(&node.host).join(name), text)));
        }
        let next = match (what, self.next_step(what, plan)) {
            (Rotation::Password, RotationStep::Finish) => {
                "Then give the clients the new password, and go on with `--rotate password --step finish`."
            }
            (Rotation::Password, _) => {
                "Then run `dynomite admin check`, which warns if a datastore could not save the password."
            }
            (Rotation::Ca, RotationStep::Issue) => "Then go on with `--rotate ca --step issue`.",
            (Rotation::Ca, RotationStep::Finish) => "Then go on with `--rotate ca --step finish`.",
            _ => "No node needs a reload.",
        };
        let mut text = format!("{text}\nCopy each node's {} to its host. {next}", files.join(" and "));
        let has_users = |node: &PlannedNode| node_config(&node.host, root).is_some_and(|its| its.acl_file.is_some());
        if what == Rotation::Password && nodes.iter().any(has_users) {
            text += "\nWarning: the users in acl_file keep their passwords until you change them in that file.";
        }
        Ok(text)
    }
}

/// Fails unless the credentials of every node are as wanted. `state` follows "has not".
fn ask_nodes(
    nodes: &[PlannedNode],
    root: &Path,
    (what, state): (Rotation, &str),
    is_met: &dyn Fn(&api::Credentials) -> bool,
) -> anyhow::Result<()> {
    let (runtime, began) = (tokio::runtime::Builder::new_current_thread().enable_all().build()?, Instant::now());
    for PlannedNode { host, .. } in nodes {
        let port = stats_port(host, root);
        loop {
            let body = runtime.block_on(client::ask(host, port, "/v1/server")).and_then(|reply| reply.good());
            let server = body.map(|body| serde_json::from_slice::<api::Server>(&body).unwrap_or_default());
            let why = match server.map(|server| server.credentials) {
                Ok(credentials) if what == Rotation::Password && credentials.password_overridden => bail!(
                    "nothing was written, because the acl_file of {host} has a password for the user default, which \
                     clients would have to keep\nDelete that user's line and reload, or change its password in that \
                     file and add --force."
                ),
                Ok(credentials) if is_met(&credentials) => break,
                Ok(api::Credentials { password_obstacle: Some(why), .. }) => format!("{host} has not {state}: {why}"),
                Ok(_) => format!("{host} has not {state}; copy its files"),
                Err(why) => format!("{host}:{port} does not answer: {why}"),
            };
            ensure!(
                began.elapsed() < UPTAKE_TIME,
                "nothing was written, because {why}\nIf all nodes have their files, --force goes on without asking them."
            );
            std::thread::sleep(UPTAKE_TIME / 20);
        }
    }
    Ok(())
}
