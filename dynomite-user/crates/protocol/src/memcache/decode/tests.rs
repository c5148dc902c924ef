//! Examples: input with `|` for CR LF, and the results without line ends. Then properties.

use proptest::prelude::*;

use super::*;

/// Feeds `bytes` in pieces and lists the results.
fn transcript(bytes: &[u8], cuts: &[usize], limits: &Limits) -> Vec<String> {
    let mut decoder = Decoder::default();
    let (mut found, mut inbox, mut fed) = (Vec::new(), Vec::new(), 0);
    for cut in cuts.iter().copied().chain([bytes.len()]) {
        inbox.extend_from_slice(&bytes[fed..cut.max(fed)]);
        fed = cut.max(fed);
        loop {
            let (consumed, what) = match decoder.decode(&inbox, limits) {
                Decoded::Request { consumed, request } => {
                    assert!(consumed >= request.frame.len());
                    assert!(inbox[..consumed].ends_with(request.frame), "blanks come before the frame");
                    (consumed, render(&request))
                }
                Decoded::Refused { consumed, error } => {
                    assert!(error.ends_with(b"\r\n"));
                    (consumed, error[..error.len() - 2].escape_ascii().to_string())
                }
                Decoded::Skip { consumed } => (consumed, String::new()),
                Decoded::Incomplete { need } => {
                    assert!(need > inbox.len(), "nothing is asked for that is here");
                    break;
                }
                Decoded::Broken { error } => {
                    found.push(format!("broken: {}", error.escape_ascii()));
                    return found;
                }
            };
            assert!(consumed > 0 || !what.is_empty(), "the walk goes on");
            inbox.drain(..consumed);
            if !what.is_empty() {
                found.push(what);
            }
        }
    }
    found
}

fn render(request: &Request<'_>) -> String {
    format!(
        "{}{} {} of {}: {}",
        if request.quiet { "quiet " } else { "" },
        if request.verbatim { request.command.name.to_string() } else { format!("~{}", request.command.name) },
        request.key.map_or("-".to_string(), |key| key.escape_ascii().to_string()),
        request.args,
        request.frame.escape_ascii().to_string().replace("\\r\\n", "|"),
    )
}

fn check(sent: &str, found: &[&str]) {
    let bytes = sent.replace('|', "\r\n").into_bytes();
    let whole = transcript(&bytes, &[], &Limits::default());
    assert_eq!(whole, found, "{sent:?}");
    let each: Vec<usize> = (1..bytes.len()).collect();
    assert_eq!(transcript(&bytes, &each, &Limits::default()), whole, "{sent:?} byte by byte");
}

#[test]
fn reads() {
    check("get a|", &["get a of 2: get a|"]);
    check("get a|get b|", &["get a of 2: get a|", "get b of 2: get b|"]);
    check("get a b|", &["get a of 3: get a b|"]);
    check("gets  a  b |", &["~gets a of 3: gets  a  b |"]);
    check("  get a|", &["get a of 2: get a|"]);
    check("gat 10 a b|", &["gat a of 4: gat 10 a b|"]);
    check("gat -1 a|", &["gat a of 3: gat -1 a|"]);
    check("gats 0 a|", &["gats a of 3: gats 0 a|"]);
    check("get a\n", &["~get a of 2: get a\\n"]);
    check("get \u{e4}|", &["get \\xc3\\xa4 of 2: get \\xc3\\xa4|"]);
    check("get|", &["ERROR"]);
    check("gat|", &["ERROR"]);
    check("gat 0|", &["END"]);
    check("gat x a|", &["CLIENT_ERROR invalid exptime argument"]);
    check("GET a|", &["ERROR"]);
    check("|", &["ERROR"]);
    check("\n", &["ERROR"]);
    check("   |", &["ERROR"]);
    check("get a\0b|get c|", &["CLIENT_ERROR bad command line format", "get c of 2: get c|"]);
    check("get a\rb|", &["CLIENT_ERROR bad command line format"]);
}

#[test]
fn storage() {
    check("set a 1 2 3|abc|", &["set a of 5: set a 1 2 3|abc|"]);
    check("set a 1 2 3|||||", &["CLIENT_ERROR bad data chunk", "ERROR", "ERROR"]);
    check("set a 1 2 4||||", &["set a of 5: set a 1 2 4||||"]);
    check("set a 1 2 0||get b|", &["set a of 5: set a 1 2 0||", "get b of 2: get b|"]);
    check("add a 1 2 3 noreply|abc|", &["quiet ~add a of 6: add a 1 2 3 noreply|abc|"]);
    check("replace a 1 -2 3|abc|", &["~replace a of 5: replace a 1 -2 3|abc|"]);
    check("cas a 1 2 3 4|abc|", &["cas a of 6: cas a 1 2 3 4|abc|"]);
    check("cas a 1 2 3 4 noreply|abc|", &["quiet ~cas a of 7: cas a 1 2 3 4 noreply|abc|"]);
    check("cas a 1 2 3|abc|", &["ERROR", "ERROR"]);
    check("set a 1 2 3 4|abc|", &["~set a of 6: set a 1 2 3 4|abc|"]);
    check("set a 1 2 3 4 5|abc|", &["ERROR", "ERROR"]);
    check("set a 1 2 3|abcdefg|", &["CLIENT_ERROR bad data chunk", "ERROR"]);
    check("set a 1 2 3 noreply|abcdefg|", &["ERROR"]);
    check("set a 1 2 -1|get b|", &["CLIENT_ERROR bad command line format", "get b of 2: get b|"]);
    check("set a 1 2 x noreply|get b|", &["get b of 2: get b|"]);
    check("set a -1 2 1|x|", &["CLIENT_ERROR bad command line format", "ERROR"]);
    check("set a 4294967296 2 1|x|", &["~set a of 5: set a 4294967296 2 1|x|"]);
    check("set a 18446744073709551616 2 1|x|", &["CLIENT_ERROR bad command line format", "ERROR"]);
    check("set a 0 0 2147483646|x|", &["CLIENT_ERROR bad command line format", "ERROR"]);
    check("set a|", &["ERROR"]);
}

#[test]
fn other_classic_commands() {
    check("incr a 5|", &["incr a of 3: incr a 5|"]);
    check("decr a 5 noreply|", &["quiet ~decr a of 4: decr a 5 noreply|"]);
    check("incr a|", &["ERROR"]);
    check("incr a -1|", &["CLIENT_ERROR invalid numeric delta argument"]);
    check("incr a x noreply|get b|", &["get b of 2: get b|"]);
    check("touch a 5|", &["touch a of 3: touch a 5|"]);
    check("touch a -5|", &["~touch a of 3: touch a -5|"]);
    check("touch a|", &["ERROR"]);
    check("touch a x|", &["CLIENT_ERROR invalid exptime argument"]);
    check("delete a|", &["delete a of 2: delete a|"]);
    check("delete a 0|", &["~delete a of 3: delete a 0|"]);
    check("delete a 0 noreply|", &["quiet ~delete a of 4: delete a 0 noreply|"]);
    check("delete noreply|", &["delete noreply of 2: delete noreply|"]);
    check("delete noreply noreply|", &["quiet ~delete noreply of 3: delete noreply noreply|"]);
    check("delete a 1|", &["CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]"]);
    check("delete a b noreply|get b|", &["get b of 2: get b|"]);
    check("delete a b c d|", &["ERROR"]);
    check("version|", &["version - of 1: version|"]);
    check("verbosity 1|", &["verbosity - of 2: verbosity 1|"]);
    check("verbosity 1 noreply|", &["quiet ~verbosity - of 3: verbosity 1 noreply|"]);
    check("verbosity noreply|verbosity|verbosity x|", &["ERROR", "CLIENT_ERROR bad command line format"]);
    check("cache_memlimit 64 noreply|get a|", &["get a of 2: get a|"]);
    check("stats items|", &["stats - of 2: stats items|"]);
    check("flush_all|", &["flush_all - of 1: flush_all|"]);
    check("flush_all 10|", &["flush_all - of 2: flush_all 10|"]);
    check("flush_all 10 noreply|", &["quiet ~flush_all - of 3: flush_all 10 noreply|"]);
    check("flush_all x|", &["CLIENT_ERROR invalid exptime argument"]);
    check("flush_all noreply|", &["quiet ~flush_all - of 2: flush_all noreply|"]);
    check(
        "cache_memlimit 64|",
        &["CLIENT_ERROR cache_memlimit is not served through Dynomite, ask the datastore itself"],
    );
    check("quit|", &["quit - of 1: quit|"]);
    check("shutdown|", &["ERROR: shutdown not enabled"]);
    check("watch fetchers|", &["CLIENT_ERROR watch is not served through Dynomite, ask the datastore itself"]);
    check("bogus a b|", &["ERROR"]);
}

/// A web page controls the body of a request that a browser sends, but not its first line.
#[test]
fn http_ends_the_connection() {
    for line in ["POST / HTTP/1.1|", "GET /x HTTP/1.0|", "PRI * HTTP/2.0|", "HTTP/|"] {
        check(&format!("{line}set a 0 0 1|x|"), &["broken: "]);
    }
    check("get / HTTP/1.1|", &["get / of 3: get / HTTP/1.1|"]);
    check("bogus HTTP/1.1 x|", &["ERROR"]);
}

#[test]
fn meta_commands() {
    check("mg a|", &["mg a of 2: mg a|"]);
    check("mg a v k O1|", &["mg a of 5: mg a v k O1|"]);
    check("mg a v q|", &["quiet ~mg a of 4: mg a v q|"]);
    check("mg Zm9v b v|", &["mg foo of 4: mg Zm9v b v|"]);
    check("mg Zm9 b v|", &["CLIENT_ERROR error decoding key"]);
    check("mg a q q|", &["CLIENT_ERROR duplicate flag"]);
    check("mg|", &["ERROR"]);
    check("ms a 3 T0|abc|", &["ms a of 4: ms a 3 T0|abc|"]);
    check("ms Zm9v 3 b q|abc|", &["quiet ~ms foo of 5: ms Zm9v 3 b q|abc|"]);
    check("ms Zm9 3 b q|abc|get b|", &["CLIENT_ERROR error decoding key", "get b of 2: get b|"]);
    check("ms a 3 q q|abc|get b|", &["CLIENT_ERROR duplicate flag", "get b of 2: get b|"]);
    check("ms a 3 T0 !|abc|get b|", &["CLIENT_ERROR invalid flag", "get b of 2: get b|"]);
    check("ms a 3 q|abcd|", &["CLIENT_ERROR bad data chunk", "ERROR"]);
    check("ms a S3|abc|", &["CLIENT_ERROR bad command line format", "ERROR"]);
    check("ms a|", &["CLIENT_ERROR bad command line format"]);
    check("ms|", &["ERROR"]);
    check("ms a 1 1 2 3 4 5 6 7 8 9 0 1 2 3 4 5 6 7|x|", &["CLIENT_ERROR options flags too long", "ERROR"]);
    check("md a q|", &["quiet ~md a of 3: md a q|"]);
    check("md a q q|", &["CLIENT_ERROR invalid or duplicate flag"]);
    check("ma a D5 MD v|", &["ma a of 5: ma a D5 MD v|"]);
    check("me Zm9v b|", &["me foo of 3: me Zm9v b|"]);
    check("me YQpi b|", &["CLIENT_ERROR me is not served for a key that contains a line end"]);
    check("me a q|", &["me a of 3: me a q|"]);
    check("me|", &["CLIENT_ERROR bad command line format"]);
    check("mn|", &["mn - of 1: mn|"]);
    check("mnx|", &["ERROR"]);
}

#[test]
fn meta_gets_are_routed_by_what_they_ask() {
    let check = |sent: &str, verb: u16| {
        let mut decoder = Decoder::default();
        let Decoded::Request { request, .. } = decoder.decode(sent.as_bytes(), &Limits::default()) else {
            panic!("{sent:?}")
        };
        assert_eq!(request.command.verb.0, verb, "{sent:?}");
    };
    check("mg a v f s k Oc q u\r\n", commands::MG);
    check("mg a v c\r\n", commands::MG_OWN);
    check("mg a t\r\n", commands::MG_OWN);
    check("mg a t T30\r\n", commands::MG_WRITE);
    check("mg a v N30\r\n", commands::MG_WRITE);
    check("mg a OC c\r\n", commands::MG_OWN);
    check("ms a 1 c OC1\r\nx\r\n", commands::MS);
    check("ms a 1 I C7\r\nx\r\n", commands::MS_CAS);
    check("md a q C7\r\n", commands::MD_CAS);
    check("ma a C7 v\r\n", commands::MA_CAS);
    check("ma a v\r\n", commands::MA);
}

#[test]
fn keys_have_at_most_250_bytes() {
    let (good, long) = ("k".repeat(250), "k".repeat(251));
    let bad = "CLIENT_ERROR bad command line format";
    for line in ["get KEY", "get a KEY", "gat 0 KEY", "incr KEY 1", "touch KEY 1", "delete KEY", "mg KEY", "md KEY"] {
        let found = transcript(format!("{line}\r\n").replace("KEY", &good).as_bytes(), &[], &Limits::default());
        assert!(found[0].contains(&good), "{line}: {found:?}");
        check(&format!("{line}|").replace("KEY", &long), &[bad]);
    }
    check(&format!("set {long} 0 0 1|x|"), &[bad, "ERROR"]);
    check(&format!("set {long} 0 0 1 noreply|x|"), &["ERROR"]);
    check(&format!("ms {long} 1|x|"), &[bad, "ERROR"]);
}

#[test]
fn the_binary_protocol_is_refused() {
    let check = |sent: &[u8], found: &[&str]| {
        assert_eq!(transcript(sent, &[], &Limits::default()), found, "{}", sent.escape_ascii());
        assert_eq!(transcript(sent, &[0, 1], &Limits::default()), found, "{}", sent.escape_ascii());
    };
    let header = b"\x81\x0b\0\0\0\0\0\x81\0\0\0\x4dabcd\0\0\0\0\0\0\0\0".escape_ascii();
    check(b"\x80\x0b\0\0\0\0\0\0\0\0\0\0abcd12345678", &[&format!("broken: {header}{}", binary::REASON)]);
    check(b"mn\r\n\x80\r\n", &["mn - of 1: mn|", "ERROR"]);
    check(b"get a\r\n\x80\r\n", &["get a of 2: get a|", "ERROR"]);
}

#[test]
fn limits_have_answers() {
    let limits = Limits { request_bytes_max: 100, arguments_max: 10, line_bytes_max: 50 };
    let check = |sent: &str, found: &[&str]| {
        let bytes = sent.replace('|', "\r\n").into_bytes();
        assert_eq!(transcript(&bytes, &[], &limits), found, "{sent:?}");
        let each: Vec<usize> = (1..bytes.len()).collect();
        assert_eq!(transcript(&bytes, &each, &limits), found, "{sent:?} byte by byte");
    };
    let data = "x".repeat(100);
    check(&format!("set a 0 0 100|{data}|mn|"), &["SERVER_ERROR object too large for cache", "mn - of 1: mn|"]);
    check(&format!("set a 0 0 100 noreply|{data}|mn|"), &["mn - of 1: mn|"]);
    check(&format!("ms a 100 q|{data}|mn|"), &["SERVER_ERROR object too large for cache", "mn - of 1: mn|"]);
    check("get 1 2 3 4 5 6 7 8 9 10|mn|", &["CLIENT_ERROR line too long", "mn - of 1: mn|"]);
    check(&format!("mg a O{data}|mn|"), &["broken: CLIENT_ERROR line too long\\r\\n"]);
    check(&format!("{data}{data}"), &["broken: CLIENT_ERROR line too long\\r\\n"]);
    check(
        &format!("get {}|mn|", "k".repeat(60)),
        &[&format!("get {0} of 2: get {0}|", "k".repeat(60)), "mn - of 1: mn|"],
    );
    check(&format!("get {data}|mn|"), &["broken: CLIENT_ERROR line too long\\r\\n"]);
}

/// Generates bytes that are often almost a request.
pub(crate) fn nearly_requests() -> impl Strategy<Value = Vec<u8>> {
    let word = prop_oneof![
        8 => prop::sample::select(vec![
            "get", "gets", "gat", "gats", "set", "add", "append", "cas", "incr", "touch", "delete", "mg", "ms", "md", "ma",
            "me", "mn", "version", "verbosity", "stats", "flush_all", "quit", "watch", "noreply", "a", "Zm9v", "0", "1",
            "2", "3", "-1", "+1", "01", "-0", "4294967296", "b", "q", "k", "v", "O1", "T30", "N0", "S3", "\0", "\r",
        ]).prop_map(|word| word.as_bytes().to_vec()),
        1 => prop::collection::vec(any::<u8>(), 0..4),
        1 => Just(b"k".repeat(260)),
    ];
    let end = prop::sample::select(vec!["\r\n", "\r\n", "\r\n", "\n", "\r\nx\r\n", "\r\nabc\r\n", " ", ""]);
    let line = (prop::collection::vec(word, 0..7), end).prop_map(|(words, end)| {
        let mut line = words.join(&b' ');
        line.extend_from_slice(end.as_bytes());
        line
    });
    prop::collection::vec(line, 0..8).prop_map(|lines| lines.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn any_cut_decodes_the_same(bytes in nearly_requests(), cuts in prop::collection::vec(0usize..400, 0..6)) {
        let limits = Limits { request_bytes_max: 400, arguments_max: 6, line_bytes_max: 300 };
        let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(bytes.len())).collect();
        cuts.sort_unstable();
        prop_assert_eq!(transcript(&bytes, &cuts, &limits), transcript(&bytes, &[], &limits));
    }

    #[test]
    fn a_forwarded_request_decodes_to_the_same_request(bytes in nearly_requests()) {
        let mut decoder = Decoder::default();
        if let Decoded::Request { request, .. } = decoder.decode(&bytes, &Limits::default()) {
            let mut forwarded = Vec::new();
            super::super::rewrite::rewrite(&request, &mut forwarded);
            let mut again = Decoder::default();
                let Decoded::Request { consumed, request: plain } = again.decode(&forwarded, &Limits::default()) else {
                return Err(TestCaseError::fail(format!("{}", forwarded.escape_ascii())));
            };
            prop_assert_eq!(consumed, forwarded.len());
            prop_assert!(!plain.quiet && plain.verbatim, "{}", forwarded.escape_ascii());
            prop_assert_eq!((plain.key, plain.command.name), (request.key, request.command.name));
        }
    }
}
