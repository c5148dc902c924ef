//! Commands with connection state: transactions, blocking commands, subscriptions. Each client has its own state.

use std::time::{Duration, Instant};

use dynomite_tests::resp::words;
use dynomite_tests::{Client, Datastore, Kind, Node, NodeOptions, Value, until};

fn texts(value: &Value) -> Vec<String> {
    value.elements().iter().map(Value::text).collect()
}

fn lines(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| words(line)).collect()
}

#[test]
fn transactions_are_of_one_client() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let (mut one, mut other) = (node.client(), node.client());
    assert_eq!(one.ask("MULTI"), Value::ok());
    assert_eq!(one.ask("SET k 1").text(), "QUEUED");
    assert_eq!(other.ask("GET k"), Value::Null);
    assert_eq!(other.ask("SET k 0"), Value::ok());
    assert_eq!(one.ask("INCR k").text(), "QUEUED");
    assert_eq!(one.ask("EXEC"), Value::Array(vec![Value::ok(), Value::Integer(2)]));
    assert_eq!(other.ask("GET k").text(), "2");
    assert_eq!(one.ask("GET k").text(), "2");
}

#[test]
fn transactions_in_one_pipeline_see_what_came_before_and_are_seen_by_what_follows() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut client = node.client();
    for round in 0..200 {
        client.send(&lines(&[&format!("SET k {round}"), "MULTI", "INCR k", "EXEC", "GET k"]));
        assert_eq!(client.reply(), Value::ok());
        assert_eq!(client.reply(), Value::ok());
        assert_eq!(client.reply().text(), "QUEUED");
        assert_eq!(client.reply(), Value::Array(vec![Value::Integer(round + 1)]));
        assert_eq!(client.reply().text(), (round + 1).to_string());
    }
}

#[test]
fn discarded_broken_and_watched_transactions() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let (mut one, mut other) = (node.client(), node.client());
    for (asked, answer) in [
        ("MULTI", "OK"),
        ("SET k 1", "QUEUED"),
        ("DISCARD", "OK"),
        ("GET k", ""),
        ("MULTI", "OK"),
        ("NOSUCH", "ERR unknown command 'NOSUCH', with args beginning with: "),
        ("EXEC", "EXECABORT Transaction discarded because of previous errors."),
        ("EXEC", "ERR EXEC without MULTI"),
        ("DISCARD", "ERR DISCARD without MULTI"),
        ("MULTI", "OK"),
        ("MULTI", "ERR MULTI calls can not be nested"),
        ("DISCARD", "OK"),
        ("WATCH k", "OK"),
    ] {
        assert_eq!(one.ask(asked).text(), answer, "{asked}");
    }
    other.ask("SET k other");
    assert_eq!(one.ask("MULTI"), Value::ok());
    assert_eq!(one.ask("SET k one").text(), "QUEUED");
    assert_eq!(one.ask("EXEC"), Value::Null);
    assert_eq!(one.ask("GET k").text(), "other");
    assert_eq!(one.ask("WATCH k"), Value::ok());
    assert_eq!(one.ask("UNWATCH"), Value::ok());
    other.ask("SET k again");
    one.send(&lines(&["MULTI", "GET k", "EXEC"]));
    let replies: Vec<Value> = (0..3).map(|_| one.reply()).collect();
    assert_eq!(replies[2], Value::Array(vec![Value::bulk("again")]));
}

#[test]
fn a_blocked_client_does_not_block_others() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut blocked: Vec<Client> = (0..20).map(|_| node.client()).collect();
    for (number, client) in blocked.iter_mut().enumerate() {
        client.send(&lines(&[&format!("BLPOP list{number} 20"), "PING"]));
    }
    let mut other = node.client();
    for (number, client) in blocked.iter_mut().enumerate() {
        assert_eq!(other.ask(&format!("RPUSH list{number} v{number}")).integer(), Some(1));
        assert_eq!(texts(&client.reply()), [format!("list{number}"), format!("v{number}")]);
        assert_eq!(client.reply().text(), "PONG");
    }
    // Nothing arrives: null, not an error.
    assert_eq!(other.ask("BLPOP nothing 0.05"), Value::Null);
    assert_eq!(other.ask("BRPOPLPUSH nothing nowhere 0.05"), Value::Null);
}

/// The commands of the transaction would be executed one by one.
#[test]
fn nothing_is_executed_if_the_datastore_refuses_transactions() {
    let Some(datastore) = Datastore::redis() else { return };
    assert_eq!(datastore.client().ask("ACL SETUSER default -multi"), Value::ok());
    let node = Node::before(&datastore);
    let mut client = node.client();
    assert_eq!(client.ask("SET k 1"), Value::ok());
    let replies = ["MULTI", "INCR k", "EXEC"].map(|line| client.ask(line).text());
    assert!(replies[2].contains("refuses MULTI"), "{replies:?}");
    assert_eq!(client.ask("GET k"), Value::bulk("1"));
}

#[test]
fn another_database_may_be_served() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::start(NodeOptions::before(&datastore).line("database: 3"));
    let mut client = node.client();
    assert_eq!(["SELECT 0", "SET k v"].map(|line| client.ask(line)), [Value::ok(), Value::ok()]);
    assert_eq!(client.ask("BLPOP nothing 0.01"), Value::Null);
    let mut direct = datastore.client();
    assert_eq!(
        [direct.ask("GET k"), direct.ask("SELECT 3"), direct.ask("GET k")],
        [Value::Null, Value::ok(), Value::bulk("v")]
    );
}

/// The time that a datastore may take for other requests is no limit for these.
#[test]
fn a_client_may_be_blocked_longer_than_any_timeout() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::start(NodeOptions::before(&datastore).line("timeout: 100"));
    assert_eq!(node.client().ask("BLPOP nothing 2"), Value::Null);
}

#[test]
fn a_blocked_client_that_disconnects_consumes_no_element() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut other = node.client();
    for _ in 0..10 {
        let mut blocked = node.client();
        blocked.send(&words("BLPOP list 0"));
        until("it is blocked", || datastore.client().ask("INFO clients").text().contains("blocked_clients:1"));
        drop(blocked);
        until("it is forgotten", || datastore.client().ask("INFO clients").text().contains("blocked_clients:0"));
    }
    assert_eq!(other.ask("RPUSH list v").integer(), Some(1));
    assert_eq!(other.ask("LPOP list").text(), "v");
}

/// The datastore must learn of the end before it gets the next request.
#[test]
fn an_element_pushed_right_after_a_blocked_client_has_ended_is_kept() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::start(NodeOptions::before(&datastore).line("workers: 1"));
    let mut other = node.client();
    for round in 0..30 {
        let mut blocked = node.client();
        blocked.send(&words("BLPOP list 0"));
        until("it is blocked", || datastore.client().ask("INFO clients").text().contains("blocked_clients:1"));
        drop(blocked);
        assert_eq!(other.ask("RPUSH list v").integer(), Some(1));
        assert_eq!(other.ask("LPOP list").text(), "v", "round {round}");
    }
}

#[test]
fn blocking_in_a_transaction_does_not_block() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut client = node.client();
    client.send(&lines(&["MULTI", "BLPOP nothing 0", "EXEC", "PING"]));
    let replies: Vec<Value> = (0..4).map(|_| client.reply()).collect();
    assert_eq!(replies[2], Value::Array(vec![Value::Null]));
    assert_eq!(replies[3].text(), "PONG");
}

#[test]
fn subscribing_in_a_transaction_is_refused_and_the_transaction_with_it() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut client = node.client();
    assert_eq!(client.ask("MULTI"), Value::ok());
    let refused = client.ask("SUBSCRIBE news");
    assert_eq!(refused.text(), "ERR Dynomite: 'subscribe' is not served between MULTI and EXEC");
    assert_eq!(client.ask("SET k v").text(), "QUEUED");
    assert!(client.ask("EXEC").text().starts_with("EXECABORT"));
    assert_eq!(client.ask("GET k"), Value::Null);
    assert_eq!(texts(&client.ask("SUBSCRIBE news")), ["subscribe", "news", "1"]);
}

#[test]
fn subscribing_without_a_datastore_is_an_error_and_the_client_goes_on() {
    const GONE: &str = "ERR Storage: Datastore refused connection";
    let Some(mut datastore) = Datastore::redis() else { return };
    let settings = NodeOptions::before(&datastore).line("timeout: 500").line("server_retry_timeout: 100");
    let node = Node::start(settings);
    let mut client = node.client();
    datastore.kill();
    let start = Instant::now();
    client.send(&lines(&["SUBSCRIBE a", "PSUBSCRIBE a*", "ECHO behind"]));
    assert_eq!([client.reply().text(), client.reply().text()], [GONE, GONE]);
    assert_eq!(client.reply().text(), "behind");
    assert!(start.elapsed() < Duration::from_secs(2), "after {:?}", start.elapsed());
    datastore.restart();
    until("the datastore is found", || client.ask("GET none") == Value::Null);
    // It accepts connections and sends nothing.
    datastore.pause();
    let start = Instant::now();
    assert_eq!(client.ask("SUBSCRIBE a b").text(), GONE);
    let took = start.elapsed();
    assert!((Duration::from_millis(450)..Duration::from_secs(3)).contains(&took), "after {took:?}");
    datastore.resume();
    until("the datastore answers", || client.ask("GET none") == Value::Null);
    until("it can be subscribed", || texts(&client.ask("SUBSCRIBE a")) == ["subscribe", "a", "1"]);
}

#[test]
fn messages_reach_their_subscribers() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let (mut one, mut two, mut publisher) = (node.client(), node.client(), node.client());
    one.send(&words("SUBSCRIBE a b"));
    assert_eq!(texts(&one.reply()), ["subscribe", "a", "1"]);
    assert_eq!(texts(&one.reply()), ["subscribe", "b", "2"]);
    assert_eq!(texts(&two.ask("PSUBSCRIBE a*")), ["psubscribe", "a*", "1"]);
    assert_eq!(publisher.ask("PUBLISH a hello").integer(), Some(2));
    assert_eq!(texts(&one.reply()), ["message", "a", "hello"]);
    assert_eq!(texts(&two.reply()), ["pmessage", "a*", "a", "hello"]);
    // In RESP2 a subscriber may send few commands, and PING has another reply.
    assert!(one.ask("GET k").text().starts_with("ERR Can't execute 'get': only (P|S)SUBSCRIBE"));
    assert_eq!(texts(&one.ask("PING")), ["pong", ""]);
    assert_eq!(texts(&one.ask("UNSUBSCRIBE a")), ["unsubscribe", "a", "1"]);
    assert_eq!(texts(&one.ask("UNSUBSCRIBE")), ["unsubscribe", "b", "0"]);
    assert_eq!(one.ask("SET k v"), Value::ok());
    assert_eq!(one.ask("GET k").text(), "v");
    assert_eq!(publisher.ask("PUBLISH b nobody").integer(), Some(0));
    drop(two);
    until("the other is forgotten", || publisher.ask("PUBLISH a x").integer() == Some(0));
}

#[test]
fn resp3_subscribers_get_pushes_and_may_go_on_asking() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let (mut subscriber, mut publisher) = (node.client(), node.client());
    subscriber.ask("HELLO 3");
    let push = |texts: &[&str]| Value::Push(texts.iter().map(Value::bulk).collect());
    let got = subscriber.ask("SUBSCRIBE news");
    assert_eq!(got, Value::Push(vec![Value::bulk("subscribe"), Value::bulk("news"), Value::Integer(1)]));
    assert_eq!(subscriber.ask("SET k v"), Value::ok());
    assert_eq!(publisher.ask("PUBLISH news first").integer(), Some(1));
    assert_eq!(subscriber.reply(), push(&["message", "news", "first"]));
    assert_eq!(subscriber.ask("GET k").text(), "v");
    assert!(matches!(subscriber.ask("HGETALL none"), Value::Map(_)));
}

#[test]
fn many_subscribers_get_every_message_in_order() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut subscribers: Vec<Client> = (0..30).map(|_| node.client()).collect();
    for client in &mut subscribers {
        client.ask("SUBSCRIBE news");
    }
    let mut publisher = node.client();
    publisher.send(&(0..500).flat_map(|number| words(&format!("PUBLISH news {number}"))).collect::<Vec<u8>>());
    for _ in 0..500 {
        assert_eq!(publisher.reply().integer(), Some(30));
    }
    for client in &mut subscribers {
        for number in 0..500 {
            assert_eq!(texts(&client.reply())[2], number.to_string());
        }
        assert!(client.is_silent(Duration::from_millis(1)));
    }
}

/// Redis 7.0 inserts the message into EXEC's reply, where it does not count as an element.
#[test]
fn a_transaction_may_publish_to_its_own_client() {
    for watch in [false, true] {
        // A new datastore each time: the last client's subscription may outlive its connection for a moment.
        let Some(datastore) = Datastore::redis() else { return };
        let node = Node::before(&datastore);
        let mut client = node.client();
        client.ask("HELLO 3");
        client.ask("SUBSCRIBE news");
        if watch {
            assert_eq!(client.ask("WATCH k"), Value::ok());
        }
        client.send(&lines(&["MULTI", "PUBLISH news first", "GET k", "EXEC", "PING"]));
        let said = client.through(b"+PONG\r\n").escape_ascii().to_string();
        let message = r">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nfirst\r\n";
        let with_message = said.contains(message) || client.frame().escape_ascii().to_string() == message;
        assert!(with_message, "{said}");
        assert_eq!(
            said.replace(message, ""),
            r"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n_\r\n+PONG\r\n",
            "watching: {watch}"
        );
    }
}

#[test]
fn a_blocked_client_can_be_unblocked_from_every_worker() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut blocked: Vec<Client> = (0..6).map(|_| node.client()).collect();
    let ids: Vec<i64> = blocked.iter_mut().map(|client| client.ask("CLIENT ID").integer().expect("an id")).collect();
    let mut other = node.client();
    assert_eq!(other.ask(&format!("CLIENT UNBLOCK {}", ids[0])).integer(), Some(0));
    for (number, client) in blocked.iter_mut().enumerate() {
        client.send(&words("BLPOP nothing 0"));
        let (how, said) = match number % 2 {
            0 => ("TIMEOUT", Value::Null),
            _ => ("ERROR", Value::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into())),
        };
        let unblock = format!("CLIENT UNBLOCK {} {how}", ids[number]);
        until("it is unblocked", || other.ask(&unblock).integer() == Some(1));
        assert_eq!(client.reply(), said);
        assert_eq!(client.ask("PING").text(), "PONG");
    }
}

#[test]
fn clients_can_be_closed_from_every_worker() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut other = node.client();
    for _ in 0..6 {
        let mut client = node.client();
        let id = client.ask("CLIENT ID").text();
        assert_eq!(other.ask(&format!("CLIENT KILL ID {id}")).integer(), Some(1));
        assert!(client.is_closed());
    }
    let mut client = node.client();
    client.ask("PING");
    let address = client.stream().local_addr().expect("an address");
    assert_eq!(other.ask(&format!("CLIENT KILL {address}")), Value::ok());
    assert!(client.is_closed());
    assert_eq!(other.ask(&format!("CLIENT KILL {address}")).text(), "ERR No such client");
    let mut subscribers: Vec<Client> = (0..6).map(|_| node.client()).collect();
    for client in &mut subscribers {
        client.ask("SUBSCRIBE news");
    }
    let list = other.ask("CLIENT LIST TYPE pubsub").text();
    assert_eq!(list.matches(" flags=P db=0 sub=1 psub=0 ").count(), 6, "{list}");
    assert_eq!(other.ask("CLIENT KILL TYPE pubsub").integer(), Some(6));
    subscribers.iter_mut().for_each(|client| assert!(client.is_closed()));
    assert_eq!(other.ask("CLIENT KILL SKIPME no TYPE normal").integer(), Some(1));
    assert!(other.is_closed());
}

#[test]
fn a_script_that_does_not_end_can_be_ended_from_every_worker() {
    let Some(datastore) = Datastore::start_with(Kind::Redis, &["--busy-reply-threshold", "50"]) else { return };
    let node = Node::before(&datastore);
    let library = "#!lua name=endless\nredis.register_function('endless', function() while true do end end)";
    node.client().call(["FUNCTION", "LOAD", library]);
    for round in 0..6 {
        let (mut running, mut other) = (node.client(), node.client());
        let (run, kill) = match round % 2 {
            0 => (["EVAL", "while true do end", "0"], "SCRIPT KILL"),
            _ => (["FCALL", "endless", "0"], "FUNCTION KILL"),
        };
        running.send(&dynomite_tests::resp::request(run));
        until("it is killed", || other.ask(kill) == Value::ok());
        let killed = running.reply().text();
        assert!(killed.contains("killed by user"), "{killed}");
        assert_eq!(running.ask("PING").text(), "PONG");
    }
}

/// Redis answers BUSY on all connections but the script's, so that one must not be shared with others.
#[test]
fn a_long_script_does_not_delay_other_clients() {
    let Some(datastore) = Datastore::start_with(Kind::Redis, &["--busy-reply-threshold", "50"]) else { return };
    let node = Node::before(&datastore);
    let mut others: Vec<Client> = (0..8).map(|_| node.client()).collect();
    for client in &mut others {
        assert_eq!(client.ask("SET k v"), Value::ok());
    }
    let mut running = node.client();
    running.send(&dynomite_tests::resp::request(["EVAL", "while true do end", "0"]));
    until("it runs", || datastore.client().ask("PING").text().starts_with("BUSY"));
    let start = Instant::now();
    for line in ["GET k", "SET k w", "EVAL return+1 0", "GET k"] {
        for client in &mut others {
            assert!(client.ask(line).text().starts_with("BUSY "), "{line}");
        }
    }
    assert!(start.elapsed() < Duration::from_secs(4), "after {:?}", start.elapsed());
    assert_eq!(others[0].ask("SCRIPT KILL"), Value::ok());
    assert!(running.reply().text().contains("killed by user"));
    assert_eq!(running.ask("GET k").text(), "v", "nothing of it was executed");
}

#[test]
fn scripts_answer_with_the_types_of_resp3() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let (mut client, mut direct) = (node.client(), datastore.client());
    for version in ["HELLO 3", "HELLO 2", "HELLO 3"] {
        client.ask(version);
        direct.ask(version);
        for made in [
            "{map={a={double=1.5}}}",
            "{set={a=true}}",
            "true",
            "{big_number='12345678901234567890'}",
            "{verbatim_string={format='txt',string='text'}}",
            "false",
        ] {
            let script = format!("redis.setresp(3) return {made}");
            let [got, expected] = [&mut client, &mut direct].map(|client| client.call(["EVAL", &script, "0"]));
            assert_eq!(got, expected, "{version}: {made}");
        }
        direct.ask("ZADD z 1.5 m");
        let [got, expected] = [&mut client, &mut direct].map(|client| {
            client.send(&lines(&["MULTI", "ZSCORE z m", "ZRANGE z 0 -1 WITHSCORES", "EXEC"]));
            (0..4).map(|_| client.reply()).last()
        });
        assert_eq!(got, expected, "{version}");
    }
}

#[test]
fn reset_forgets_everything() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut client = node.client();
    client.ask("HELLO 3");
    client.ask("CLIENT SETNAME somebody");
    client.ask("SUBSCRIBE news");
    client.ask("MULTI");
    assert_eq!(client.ask("RESET").text(), "RESET");
    assert_eq!(client.ask("CLIENT GETNAME").text(), "");
    assert_eq!(client.ask("HGETALL none"), Value::Array(vec![]));
    assert_eq!(client.ask("EXEC").text(), "ERR EXEC without MULTI");
    assert_eq!(client.ask("SET k v"), Value::ok());
}

#[test]
fn private_connections_are_released() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let connected = |expected: &dyn Fn(usize) -> bool| {
        let info = datastore.client().ask("INFO clients").text();
        let number = info
            .lines()
            .find_map(|line| line.strip_prefix("connected_clients:"))
            .and_then(|number| number.trim().parse().ok());
        expected(number.expect("a number"))
    };
    node.client().ask("PING");
    let mut clients: Vec<Client> = (0..100).map(|_| node.client()).collect();
    for client in &mut clients {
        client.ask("WATCH k");
    }
    assert!(connected(&|number| number >= 100), "each has a connection of its own");
    for client in &mut clients {
        client.ask("UNWATCH");
        client.ask("SUBSCRIBE a");
    }
    drop(clients);
    until("all of them are given back", || connected(&|number| number < 20));
}

#[test]
fn the_time_of_a_blocked_client_is_no_latency_of_the_datastore() {
    let Some(datastore) = Datastore::redis() else { return };
    let node = Node::before(&datastore);
    let mut client = node.client();
    let samples = || node.metric("dynomite_datastore_latency_seconds_count").unwrap();
    assert_eq!(client.ask("SET k v"), Value::ok());
    let before = samples();
    for line in ["BLPOP list 0.2", "XREAD BLOCK 200 STREAMS stream $", "SET k w"] {
        assert!(!client.ask(line).is_error(), "{line}");
    }
    assert_eq!(samples(), before + 1);
}
