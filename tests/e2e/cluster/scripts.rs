//! Scripts of clients in a cluster.

use dynomite_tests::{Cluster, Shape, Value};

/// Scripts choose the types of their replies, so the replicas must answer in RESP3.
#[test]
fn scripts_answer_with_the_types_of_resp3() {
    for level in ["dc_one", "dc_safe_quorum"] {
        let shape = Shape::redis(2, 2, 1).line(&format!("read_consistency: {level}"));
        let Some(cluster) = Cluster::start(shape.line(&format!("write_consistency: {level}"))) else { return };
        let mut direct = cluster.datastores().remove(0);
        for member in [0, 3] {
            let mut client = cluster.client(member);
            for version in ["HELLO 3", "HELLO 2"] {
                client.ask(version);
                direct.ask(version);
                for made in ["{map={a={double=1.5}}}", "{set={a=true}}", "true", "false", "{big_number='123'}"] {
                    let script = format!("redis.setresp(3) return {made}");
                    for command in ["EVAL", "EVAL_RO"] {
                        let got = client.call([command, &script, "1", "k"]);
                        let expected = direct.call([command, &script, "1", "k"]);
                        assert_eq!(got, expected, "{level} {version} {command}: {made}");
                    }
                }
                // Requests before and behind a script keep their order and protocol version.
                client.send(&dynomite_tests::resp::words("SET k 1"));
                client.send(&dynomite_tests::resp::request(["EVAL", "return redis.call('incr', KEYS[1])", "1", "k"]));
                client.send(&dynomite_tests::resp::words("GET nothing"));
                assert_eq!(
                    [client.reply(), client.reply(), client.reply()],
                    [Value::ok(), Value::Integer(2), Value::Null]
                );
            }
        }
    }
}

#[test]
fn a_recorded_script_fails_as_in_its_datastore_and_its_writes_are_replicated() {
    let endings = [
        "error('text')",
        "error('no line', 0)",
        "error({err = 'OWN code'})",
        "return nothing.field",
        "local text = nil .. 1",
        "local function inner()\nredis.call('LPUSH', KEYS[1], 1)\nend\ninner()",
        "redis.call('HGET', KEYS[1], 'f')",
        "local function deep() return 1 + deep() end\ndeep()",
        "return redis.pcall('LPUSH', KEYS[1], 1)",
        "return select(2, pcall(redis.call, 'LPUSH', KEYS[1], 1)) -- the last line",
        "for n = 1, 9000 do redis.call('RPUSH', KEYS[2], n * 1e6) end\nerror('late')",
        "local popped = redis.call('LPOP', KEYS[2], 3)\npopped[1] = 'changed'\nreturn popped",
    ];
    for program in super::mixed_versions::programs().into_iter().flatten() {
        let programs = [program.clone(), program];
        let cluster = Cluster::start_with_programs(Shape::log(1, 2, 1), &programs).unwrap();
        let single = Cluster::start_with_programs(Shape::redis(1, 1, 1), &programs).unwrap();
        cluster.until_led();
        let copies =
            || cluster.members.iter().map(|one| one.node.stat("keys_copied") + one.node.stat("images")).sum::<u64>();
        let at_start = copies();
        let (mut client, mut direct) = (cluster.client(1), single.datastores().remove(0));
        let mut check = |words: &[&str]| assert_eq!(client.call(words), direct.call(words), "{programs:?} {words:?}");
        for body in endings.map(|ending| format!("redis.call('INCR', KEYS[1])\n{ending}")) {
            check(&["EVAL", &body, "2", "n", "list"]);
            let library = format!("#!lua name=l\nredis.register_function('f', function(KEYS) {body}\nend)");
            check(&["FUNCTION", "LOAD", "REPLACE", &library]);
            check(&["FCALL", "f", "2", "n", "list"]);
        }
        for invalid in ["return (", "\nif true then", "return 1 end", "#!lua\nreturn [[", "return ("] {
            check(&["EVAL", invalid, "1", "n"]);
        }
        cluster.until_equal();
        check(&["GET", "n"]);
        assert_eq!(copies(), at_start);
    }
}
