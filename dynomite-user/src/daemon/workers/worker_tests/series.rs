//! Pipelines whose requests share a ticket. Inline commands never do, so they show what each case must give.

use dynomite_base::Stat;
use dynomite_protocol::resp::encode;
use dynomite_proxy::connection::memory::Input;

use super::Rig;

/// Sends a pipeline, lets the datastore answer in pieces, and then lets it close the connection or stay silent.
/// Returns what the datastore and the client have got, and the counters.
fn exchange(lines: &[&str], pieces: &[&str], closes: bool, is_inline: bool) -> (String, String, Vec<u64>) {
    let (mut rig, datastore, client) = Rig::single(|settings| settings.coordinator.outstanding_max = 150);
    let mut pipeline = Vec::new();
    for line in lines {
        match is_inline {
            true => pipeline.extend(format!("{line}\r\n").bytes()),
            false => encode::command(&line.split(' ').collect::<Vec<_>>(), &mut pipeline),
        }
    }
    rig.send(client, str::from_utf8(&pipeline).unwrap());
    let asked = rig.words(datastore);
    pieces.iter().for_each(|piece| rig.send(datastore, piece));
    if closes {
        rig.input(datastore, Input::Closed);
    }
    rig.pass(6000);
    let stats = [
        Stat::client_requests,
        Stat::client_replies,
        Stat::client_write_requests,
        Stat::client_shed,
        Stat::forward_error,
        Stat::datastore_timeouts,
        Stat::read_responses,
        Stat::late_replies,
        Stat::alloc_msgs,
    ];
    (asked, rig.words(client), stats.map(|stat| rig.stat(stat)).to_vec())
}

#[test]
fn a_series_ends_as_single_requests_do() {
    let mixed = ["GET a", "SET b 1", "INCR c", "GET d", "PING", "GET e", "GET", "GET f", "MGET g h", "GET i"];
    let muted = ["GET a", "CLIENT REPLY SKIP", "GET b", "GET c", "GET d", "QUIT", "GET e", "GET f"];
    let many: String = (0..140).map(|number| format!(":{number}\r\n")).collect();
    let cases: [(&[&str], &[&str]); 5] = [
        (&mixed, &[]),
        (&mixed, &[":1\r\n+OK\r\n:", "3\r\n"]),
        (&mixed, &[":1\r\n-ERR\r\n:3\r\n:4\r\n:5\r\n:6\r\n*0\r\n:8\r\n"]),
        (&muted, &[":1\r\n:2\r\n:3\r\n:4\r\n"]),
        (&["INCR n"; 200], &[&many]),
    ];
    for ((lines, pieces), closes) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let expected = exchange(lines, pieces, closes, true);
        assert_ne!(expected.1, "");
        assert_eq!(exchange(lines, pieces, closes, false), expected, "{lines:?} {pieces:?} {closes}");
    }
}
