//! The ids of entries that two datacenters add to one stream.

use dynomite_tests::Value;

use super::log_convergence::{two_datacenters, write_in_turns};

const LIBRARY: &str =
    "#!lua name=l\nredis.register_function('add', function(k, a) return redis.call('XADD', k[1], unpack(a)) end)";

#[test]
fn scripts_of_two_datacenters_give_different_ids() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    // Behind an id from the future, both datastores would count on from the same number.
    assert!(!cluster.client(0).ask("XADD s 18446744073709551000-1 f v").is_error());
    assert_eq!(cluster.client(0).call(["FUNCTION", "LOAD", LIBRARY]).text(), "l");
    cluster.until_equal();
    let script = "return redis.call('XADD', KEYS[1], unpack(ARGV))";
    let in_resp3 = format!("redis.setresp(3) {script}");
    write_in_turns(&mut cluster, |cluster, at| {
        let (mut client, mut number) = (cluster.client(at), at);
        for head in [["EVAL", script], ["EVAL", &in_resp3], ["FCALL", "add"]] {
            for words in ["* f *", "MAXLEN ~ 99 * f v", "NOMKSTREAM minid ~ 5 LIMIT 9 * * v"] {
                number += 2;
                let id = client.call(head.into_iter().chain(["1", "s"]).chain(words.split(' ')));
                assert_eq!(id.text(), format!("18446744073709551000-{number}"), "{head:?} {words}");
            }
        }
        assert!(client.call(["EVAL", script, "1", "new", "*", "f", "v"]).text().ends_with(&format!("-{at}")));
        for options in ["", "'MINID', '~', 5, 'LIMIT', 9,"] {
            let with_nil = format!("return redis.call('XADD', KEYS[1], {options} '*', 'f', 'v', nil, nil)");
            assert!(client.call(["EVAL", &with_nil, "1", "s"]).is_error());
        }
        assert_eq!(client.call(["EVAL", "return #ARGV", "1", "s", "a"]), Value::Integer(1));
        assert!(client.call(["EVAL", "return #KEYS", "2", "s"]).is_error());
    });
    assert_eq!(cluster.client(0).ask("XRANGE s - 18446744073709551000-19").elements().len(), 19);
}

#[test]
fn an_entry_that_is_too_large_for_a_script_stays() {
    let directory = tempfile::tempdir().unwrap();
    let Some(mut cluster) = two_datacenters(&directory) else { return };
    let keys = ["first", "second", "both"];
    write_in_turns(&mut cluster, |cluster, at| {
        for key in keys {
            let fields = " f v".repeat(if key == keys[1 - at] { 1 } else { 4500 });
            assert!(!cluster.client(at).ask(&format!("XADD {key} {}-1{fields}", at + 1)).is_error());
        }
    });
    assert_eq!(keys.map(|key| cluster.client(0).ask(&format!("XLEN {key}"))), [2; 3].map(Value::Integer));
}
