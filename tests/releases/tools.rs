//! The directories that `dynomite backup` and `dynomite init` write: how a release writes the samples, and what today's
//! daemon must do with them.

use std::fs;
use std::path::Path;

use dynomite_tests::address::{CLIENT_PORT, DATASTORE_PORT, STATS_PORT};
use dynomite_tests::site::{Site, run};
use dynomite_tests::{Cluster, Host, Shape, Value, need, until};

use super::facts::directory;
use super::{keys, tree};

pub const BACKUP: &str = "backup";
pub const INIT: &str = "init";
/// Certificates expire, so no node starts from this sample. It has only the files that `init` reads again.
pub const INIT_WITH_TLS: &str = "init-tls";

/// In the sample, this stands for the directory that `init` has written. A check also replaces the hosts.
const ROOT: &str = "@ROOT@";
const HOSTS: [&str; 3] = ["127.1.250.11", "127.1.250.12", "127.1.250.13"];

fn init(directory: &Path, arguments: &str) {
    run(Path::new("unused"), &format!("init {} {arguments}", directory.display()), 0);
}

/// Lets the daemon under test write the samples.
pub fn record(release: &str) {
    let (samples, root) = (directory(release), tempfile::tempdir().expect("a directory"));
    let cluster = start(2).expect("recording needs Redis");
    keys::write_first(&mut cluster.client(0));
    keys::write_later(&mut cluster.client(0));
    cluster.until_equal();
    run(&cluster.members[0].node.write_configuration(), &format!("backup {}/backup", root.path().display()), 0);
    tree::copy(&root.path().join("backup"), &samples.join(BACKUP));

    let (local, [first, second, third]) = (root.path().join("local"), HOSTS);
    let arguments = format!(
        "--password --set kernel.mode=off --set listen={{host}}:{CLIENT_PORT} --set stats_listen={{host}}:{STATS_PORT} \
         --set servers={{host}}:{DATASTORE_PORT}:1 dc/r0={first} dc/r1={second} dc/r2={third}"
    );
    init(&local, &arguments);
    tree::copy_replacing(&local, &samples.join(INIT), &[(local.display().to_string(), ROOT.to_owned())]);

    let remote = root.path().join("remote");
    init(&remote, "--tls dc/r0=a dc/r1=b");
    ["a", "b"].iter().for_each(|host| fs::remove_dir_all(remote.join(host)).expect("removed"));
    tree::copy(&remote, &samples.join(INIT_WITH_TLS));
}

/// Starts two racks of so many nodes.
fn start(nodes: usize) -> Option<Cluster> {
    let shape = Shape::log(1, 2, nodes).line("read_consistency: dc_quorum").line("write_consistency: dc_quorum");
    let cluster = Cluster::start(shape)?;
    for mut datastore in cluster.datastores() {
        assert_eq!(datastore.ask("CONFIG SET repl-diskless-sync-delay 0"), Value::ok());
    }
    run(&cluster.members[0].node.write_configuration(), "admin check --wait", 0);
    Some(cluster)
}

pub fn check_backup(release: &str) {
    let (Some(cluster), backup) = (start(1), tempfile::tempdir().expect("a directory")) else { return };
    tree::copy(&directory(release).join(BACKUP), backup.path());
    run(&cluster.members[0].node.write_configuration(), &format!("restore {} --yes", backup.path().display()), 0);
    cluster.until_equal();
    keys::assert_written(&mut cluster.client(1));
    assert_eq!(cluster.client(1).ask("DBSIZE"), Value::Integer(keys::COUNT));
}

/// The nodes start from their files, and a node that today's `init` adds joins them.
pub fn check_init(release: &str) {
    let (root, hosts) = (tempfile::tempdir().expect("a directory"), HOSTS.map(|_| Host::fresh()));
    let mut replacements = vec![(ROOT.to_owned(), root.path().display().to_string())];
    replacements.extend(HOSTS.iter().zip(hosts).map(|(old, new)| ((*old).to_owned(), new.0.to_string())));
    tree::copy_replacing(&directory(release).join(INIT), root.path(), &replacements);
    // The changelog's step for a cluster that begins with older files.
    init(root.path(), "--set databases=15");
    let mut site = Site::new(root.path().to_owned());
    let Some(()) = site.start(&hosts) else { return };
    let file = site.file(hosts[0]);
    assert!(run(&file, "admin check --wait", 0).contains("healthy: 3 members"));
    keys::write_first(&mut site.client(hosts[0]));
    keys::write_later(&mut site.client(hosts[1]));

    let (new, before) = (Host::fresh(), fs::read(&file).expect("the configuration"));
    init(root.path(), &format!("dc/r0={}", new.0));
    site.start(&[new]);
    until("the new node is a member", || site.status(hosts[0]).len() == 4);
    assert!(run(&file, "admin check --wait", 0).contains("healthy: 4 members"));
    keys::assert_written(&mut site.client(new));
    assert_eq!(fs::read(&file).expect("the configuration"), before);
}

/// A new node gets a certificate of the cluster's authority.
pub fn check_init_with_tls(release: &str) {
    let (sample, root) = (directory(release).join(INIT_WITH_TLS), tempfile::tempdir().expect("a directory"));
    tree::copy(&sample, root.path());
    init(root.path(), "--force dc/r2=c");
    let read = |name: &str| fs::read_to_string(root.path().join(name)).expect(name);
    let authority = fs::read_to_string(sample.join("ca.crt")).expect("the sample");
    assert_eq!(read("c/ca.crt"), authority);
    assert_eq!(read("c/seeds"), "a:8101:r0:dc:0\nb:8101:r1:dc:0\nc:8101:r2:dc:0\n");
    let Some(openssl) = need("openssl") else { return };
    let mut verify = std::process::Command::new(openssl);
    // The sample's CA ends some day.
    verify.args(["verify", "-no_check_time", "-CAfile", "c/ca.crt", "c/node.crt"]).current_dir(root.path());
    let output = verify.output().expect("openssl runs");
    assert!(output.status.success(), "{output:?}");
}
