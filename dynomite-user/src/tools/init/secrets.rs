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
use super::{Texts, random_hex, stats_port};
use crate::admin::{api, client};
use crate::config::Passwords;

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

/// The files in the cluster's directory. The error of a file counts only when it is needed.
#[derive(Default)]
pub struct Secrets {
    files: BTreeMap<&'static str, Result<String, String>>,
    changed: Texts,
}

impl Secrets {
    pub fn create(plan: &Plan) -> anyhow::Result<Secrets> {
        let mut secrets = Secrets::default();
        for name in [PASSWORD, TOKEN].into_iter().filter(|_| plan.password) {
            secrets.set(name, random_hex::<16>()? + "\n");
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
        for name in [PASSWORD, NEXT_PASSWORD, TOKEN].into_iter().filter(|_| plan.password).filter(is_used) {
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
        self.changed.push((next.into(), String::new()));
        self.files.remove(next);
        Ok(())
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
            files.extend([self.password_file()?, (TOKEN, self.get(TOKEN)?)]);
        }
        Ok(files)
    }

    /// Takes the next step, and adds the nodes' changed files to `texts`. Returns what the operator does next.
    pub fn rotate(
        &mut self,
        what: Rotation,
        plan: &mut Plan,
        (root, is_forced): (&Path, bool),
        texts: &mut Texts,
    ) -> anyhow::Result<String> {
        match what {
            Rotation::Password => ensure!(plan.password, "the cluster was created without --password"),
            Rotation::Certificates | Rotation::Ca => ensure!(plan.tls, "the cluster was created without --tls"),
        }
        let nodes = plan.nodes.clone();
        let require = |what: &str, is_met: &dyn Fn(&api::Credentials) -> bool| {
            if is_forced { Ok(()) } else { ask_nodes(&nodes, root, what, is_met) }
        };
        let (files, text): (&[&str], String) = match what {
            Rotation::Certificates => (&["node.crt", "node.key"], "The nodes have new certificates.".to_owned()),
            Rotation::Password if !self.files.contains_key(NEXT_PASSWORD) => {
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
            Rotation::Password => {
                require("got the new password", &|node| node.passwords == 2)?;
                self.promote(NEXT_PASSWORD, PASSWORD)?;
                (&[PASSWORD], format!("Step 2 of 2: only the password in {} works.", root.join(PASSWORD).display()))
            }
            Rotation::Ca if self.files.contains_key(NEXT_CA_KEY) => {
                let name = self.authority(NEXT_CA_KEY)?.name;
                require("got the new ca.crt", &|node| node.authorities.contains(&name))?;
                self.promote(NEXT_CA_KEY, CA_KEY)?;
                plan.trusts_old_ca = true;
                (&["node.crt", "node.key"], "Step 2 of 3: the certificates are from the new CA.".to_owned())
            }
            Rotation::Ca if plan.trusts_old_ca => {
                let Authority { name, certificate, .. } = self.authority(CA_KEY)?;
                require("got its new certificate", &|node| node.issuer.as_ref() == Some(&name))?;
                self.set(CA, certificate);
                plan.trusts_old_ca = false;
                (&[CA], "Step 3 of 3: the nodes trust only the new CA.".to_owned())
            }
            Rotation::Ca => {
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
        let next = match what {
            Rotation::Password if self.files.contains_key(NEXT_PASSWORD) => {
                "Then give the clients the new password, and run this command again."
            }
            Rotation::Password => {
                "Then run `dynomite admin check`, which warns if a datastore could not save the password."
            }
            Rotation::Ca if plan.trusts_old_ca || self.files.contains_key(NEXT_CA_KEY) => {
                "Then run this command again."
            }
            _ => "No node needs a reload.",
        };
        Ok(format!("{text}\nCopy each node's {} to its host. {next}", files.join(" and ")))
    }
}

/// Fails unless the credentials of every node are as wanted. `what` follows "has not".
fn ask_nodes(
    nodes: &[PlannedNode],
    root: &Path,
    what: &str,
    is_met: &dyn Fn(&api::Credentials) -> bool,
) -> anyhow::Result<()> {
    let (runtime, began) = (tokio::runtime::Builder::new_current_thread().enable_all().build()?, Instant::now());
    let objection = |node: &PlannedNode| {
        let port = stats_port(&node.host, root);
        let body = runtime.block_on(client::ask(&node.host, port, "/v1/server")).and_then(|reply| reply.good());
        match body.map(|body| serde_json::from_slice::<api::Server>(&body).unwrap_or_default().credentials) {
            Ok(credentials) if is_met(&credentials) => None,
            Ok(api::Credentials { password_obstacle: Some(why), .. }) => {
                Some(format!("{} has not {what}: {why}", node.host))
            }
            Ok(_) => Some(format!("{} has not {what}; copy its files", node.host)),
            Err(why) => Some(format!("{}:{port} does not answer: {why}", node.host)),
        }
    };
    for node in nodes {
        while let Some(why) = objection(node) {
            if began.elapsed() >= UPTAKE_TIME {
                bail!(
                    "nothing was written, because {why}\nIf all nodes have their files, --force goes on without asking them."
                );
            }
            std::thread::sleep(UPTAKE_TIME / 20);
        }
    }
    Ok(())
}
