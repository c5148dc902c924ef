//! The scripts that a node with the log saves in its datastore. They are part of the sample of stopped nodes.

use dynomite_tests::{Cluster, Value, until};

use super::facts::{Facts, directory};

/// The digest of each script, with its reply.
const FIXTURE: &str = "scripts.txt";
const LOADED: &str = "return 'loaded'";
const EVALUATED: &str = "return 'evaluated'";

pub fn record(release: &str, cluster: &Cluster) {
    let mut client = cluster.client(0);
    let mut datastore = cluster.datastores().remove(0);
    let mut facts = Facts::default();
    facts.add(&client.call(["SCRIPT", "LOAD", LOADED]).text(), "loaded");
    assert_eq!(client.call(["EVAL", EVALUATED, "1", "text"]).text(), "evaluated");
    facts.add(&datastore.call(["EVAL", "return redis.sha1hex(ARGV[1])", "0", EVALUATED]).text(), "evaluated");
    assert_eq!(datastore.ask("SELECT 15"), Value::ok());
    until("the scripts are saved", || datastore.ask("HLEN dyn_o_mite:log:0:scripts") == Value::Integer(2));
    facts.save(release, FIXTURE);
}

/// Redis does not save its script cache, so only the node can know the digests.
pub fn check(release: &str, cluster: &Cluster) {
    if !directory(release).join(FIXTURE).exists() {
        return;
    }
    let recorded = Facts::load(release, FIXTURE);
    let mut observed = Facts::default();
    for digest in recorded.subjects() {
        observed.add(&digest, &cluster.client(0).call(["EVALSHA", &digest, "1", "text"]).text());
    }
    recorded.assert_honoured(&observed);
}
