//! Users of an ACL file: their lines, passwords and rights.

use super::*;
use crate::request::{Decoded, Limits};
use crate::resp::decode::Decoder;

fn parse(text: &str) -> Users {
    Users::parse(text, AclSettings::default()).unwrap_or_else(|invalid| panic!("{text}: {invalid:?}"))
}

/// Checks the error of one line.
#[track_caller]
fn check_invalid(line: &str, why: &str) {
    let invalid = Users::parse(line, AclSettings::default()).expect_err(line);
    assert_eq!(invalid, [InvalidLine { number: 1, why: why.to_owned() }], "{line}");
}

/// Writes the error that a user's request gets, or nothing.
fn refusal(user: &User, line: &str) -> String {
    let (bytes, mut decoder) = (format!("{line}\r\n"), Decoder::default());
    let Decoded::Request { request, .. } = decoder.decode(bytes.as_bytes(), &Limits::default()) else {
        panic!("{line}")
    };
    let mut out = Vec::new();
    if let Err(denied) = user.check(&request) {
        answer::denied(&denied, &mut out);
    }
    String::from_utf8(out).expect("text").trim_end().to_owned()
}

#[test]
fn a_line_is_shown_as_redis_does() {
    let hash = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    for (rules, shown) in [
        ("", "off resetchannels -@all"),
        ("on nopass ~* &* +@all", "on nopass ~* &* +@all"),
        ("on nopass >secret", &format!("on #{hash} resetchannels -@all")),
        (&format!("on #{hash} nopass"), "on nopass resetchannels -@all"),
        ("on >secret >secret <secret", "on resetchannels -@all"),
        ("~a %R~a %R~b %W~c %WR~d", "off ~a %R~b %W~c ~d resetchannels -@all"),
        ("~a allkeys &a allchannels", "off ~* &* -@all"),
        ("&a &b &a", "off resetchannels &a &b -@all"),
        ("+GET +@Read -get +Config|Get +config", "off resetchannels -@all +@read -get +config"),
        ("+@all -@dangerous +@all -flushall", "off resetchannels +@all -flushall"),
        (
            "~a (+get ~b) ( +set &c )",
            "off ~a resetchannels -@all (~b resetchannels -@all +get) (resetchannels &c -@all +set)",
        ),
        ("on\t>secret\t~a # +@all", &format!("on #{hash} ~a resetchannels -@all")),
        ("~* &* alldbs +@all (resetdbs db=1,0 +get)", "off ~* &* +@all (resetchannels -@all +get)"),
        ("%R~* %W~* resetkeys ~a &a resetchannels &a", "off ~a resetchannels &a -@all"),
        ("(+get) clearselectors", "off resetchannels -@all"),
        ("on >x ~* reset", "off sanitize-payload resetchannels -@all"),
    ] {
        let users = parse(&format!("user a {rules}"));
        assert_eq!(users.get(b"a").expect("a").describe(), format!("user a {shown}"), "{rules}");
        assert_eq!(
            parse(&users.get(b"a").expect("a").describe()).get(b"a").expect("a").describe(),
            format!("user a {shown}")
        );
    }
}

#[test]
fn invalid_lines() {
    check_invalid("foo", "a line starts with 'user' and a name");
    check_invalid("user", "a line starts with 'user' and a name");
    check_invalid("user a\u{7}b on", "the name has characters that names cannot have");
    check_invalid("user a foo", "a word is no rule; a password begins with >");
    check_invalid("user a +nosuch", "'+nosuch': there is no such command or category");
    check_invalid("user a -@nosuch", "'-@nosuch': there is no such command or category");
    check_invalid("user a +config|nosuch", "'+config|nosuch': there is no such command or category");
    check_invalid("user a +select|0", "'+select|0': a command is permitted with all arguments or not at all");
    check_invalid("user a %X~a", "'%X~a' is not %R~, %W~ or %RW~ and a pattern");
    check_invalid("user a ~* ~b", "a pattern has no effect after ~*");
    check_invalid("user a (+get", "'(+get' has no closing parenthesis");
    check_invalid("user a (on)", "a word is no rule; a password begins with >");
    check_invalid("user a #12", "the hash of a password must have 64 lowercase hexadecimal digits");
    check_invalid(
        "user a #note",
        "the hash of a password must have 64 lowercase hexadecimal digits; a comment after rules starts with '# '",
    );
    for rules in ["db=1,2", "resetdbs", "alldbs (db=3 +get)"] {
        let why = "its rules exclude database 0, in which every connection begins";
        check_invalid(&format!("user a {rules}"), why);
    }
    check_invalid("user a db=x", "db= takes numbers, separated by commas");
    check_invalid("user a <secret", "a password to remove is not there before");
    let twice = Users::parse("user a on\n\nuser a off\nuser b foo", AclSettings::default()).expect_err("twice");
    let shown: Vec<String> = twice.iter().map(|line| format!("{}: {}", line.number, line.why)).collect();
    assert_eq!(shown, ["3: the user 'a' is already in line 1", "4: a word is no rule; a password begins with >"]);
}

#[test]
fn comments_are_skipped_and_lines_keep_their_numbers() {
    assert!(parse("#user a on\n  # user b on\nuser c on").get(b"a").is_none());
    let invalid = Users::parse("# users\nfoo", AclSettings::default()).expect_err("no user");
    assert_eq!(invalid[0].number, 2);
}

#[test]
fn passwords() {
    let users = parse("user a on >one >two\nuser b off >one\nuser c on nopass\nuser default off");
    let may = |name: &str, password: &str| users.log_in(name.as_bytes(), password.as_bytes()).is_some();
    assert!(may("a", "one") && may("a", "two") && may("c", "anything"));
    assert!(!may("a", "three") && !may("a", "") && !may("b", "one") && !may("nosuch", "one") && !may("default", ""));
    // The user that Redis has if the file has none.
    for (password, is_open) in [(None, true), (Some("secret"), false)] {
        let users = Users::parse("user a on", AclSettings { password, ..AclSettings::default() }).expect("valid");
        assert_eq!(users.is_open(), is_open);
        assert!(users.log_in(b"default", b"secret").is_some());
    }
}

#[test]
fn denied_requests_get_the_errors_of_redis() {
    let users =
        parse("user a on ~a:* %R~r:* &news +@all -@dangerous\nuser b on ~* +get (~x +set)\nuser c on ~* &* +@all");
    let a = users.get(b"a").expect("a");
    const KEY: &str = "-NOPERM this user has no permissions to access one of the keys used as arguments";
    const CHANNEL: &str = "-NOPERM this user has no permissions to access one of the channels used as arguments";
    for (line, wanted) in [
        ("get a:1", ""),
        ("get r:1", ""),
        ("get b:1", KEY),
        ("set r:1 x", KEY),
        ("mset a:1 x r:1 x", KEY),
        ("config get x", "-NOPERM this user has no permissions to run the 'config|get' command"),
        ("publish news x", ""),
        ("publish other x", CHANNEL),
        ("subscribe news other", CHANNEL),
        ("psubscribe new?", CHANNEL),
        ("unsubscribe other", ""),
        ("sort a:1 by nosort", "-NOPERM this user has no permissions to run the 'sort' command"),
        ("eval x 1 b:1", KEY),
        (
            "eval x 0",
            "-NOPERM Dynomite: the datastore runs scripts with all rights, so that only users with all rights may run them (see acl_scripts)",
        ),
    ] {
        assert_eq!(refusal(a, line), wanted, "{line}");
    }
    let b = users.get(b"b").expect("b");
    assert_eq!(refusal(b, "set x 1"), "");
    assert_eq!(refusal(b, "set y 1"), KEY, "the selector that came closest");
    assert_eq!(refusal(users.get(b"c").expect("c"), "eval x 0"), "");
    let sorts = parse("user a on ~a +sort");
    let text = |option: &str| format!("-ERR {option} option of SORT denied due to insufficient ACL permissions.");
    for (line, wanted) in [
        ("sort a by nosort limit 0 by store a", String::new()),
        ("sort a by w_* get x", text("BY")),
        ("sort a get #", text("GET")),
    ] {
        assert_eq!(refusal(sorts.get(b"a").expect("a"), line), wanted, "{line}");
    }
}

#[test]
fn a_dry_run_says_what_would_happen() {
    let users = parse("user a on ~a:* +@all\nuser b on ~* &* +@all");
    for (line, wanted) in [
        ("acl dryrun a get a:1", "+OK"),
        ("acl dryrun a eval x 0", "$54\r\nThis user has no permissions to run the 'eval' command"),
        ("acl dryrun b eval x 0", "+OK"),
    ] {
        let (bytes, mut decoder, mut out) = (format!("{line}\r\n"), Decoder::default(), Vec::new());
        let Decoded::Request { request, .. } = decoder.decode(bytes.as_bytes(), &Limits::default()) else {
            panic!("{line}")
        };
        answer::answer(&request, &users, crate::resp::encode::Version::Resp2, &mut out);
        assert_eq!(String::from_utf8_lossy(&out).trim_end(), wanted, "{line}");
    }
}

#[test]
fn the_kernel_allows_no_more_than_the_rules() {
    // The letters say which of GET a1, SET a1, GET b1 and SET b1 the kernel may answer.
    let check = |rules: &str, expected: &str| {
        let (users, slot) = (parse(&format!("user a on {rules}")), Permit::<dynomite_common::flow::Count>::default());
        let has_permit = users.get(b"a").expect("a").permit().map(|permit| slot.set(permit)).is_some();
        let letter = |(name, key): (&str, &[u8; 2])| {
            let (number, _) =
                crate::kernel_commands(crate::Protocol::Resp).find(|(_, row)| row.name == name).expect(name);
            if has_permit && slot.allows(number, 2, |at| key[at % 2]) { 'y' } else { 'n' }
        };
        let requests = [("get", b"a1"), ("set", b"a1"), ("get", b"b1"), ("set", b"b1")];
        assert_eq!(String::from_iter(requests.map(letter)), expected, "{rules}");
    };
    ["~* +@all", "~* &* +@all -@dangerous", "(~* +@all)", "~a* ~b* +@all"]
        .iter()
        .for_each(|rules| check(rules, "yyyy"));
    ["%R~* +@all", "~* +@read", "~a* %R~b* +@all"].iter().for_each(|rules| check(rules, "ynyn"));
    ["~a* +@all", "~a* %W~b* +@all", "~a* ~b?x* +@all"].iter().for_each(|rules| check(rules, "yynn"));
    ["~a +@all", "~[b]x* +@all", "~*x* +@all", "~a\\* +@all", "~*", "+@all (~*)"]
        .iter()
        .for_each(|rules| check(rules, "nnnn"));
    check("~* +@all -get", "nyny");
    check("~a* +get (~b* +set)", "ynnn");
    assert_eq!(Users::default().of_new_clients().permit(), Some(&Permit::default()));
}

#[test]
fn users_that_change_are_revoked() {
    let before = parse("user a on >x ~a\nuser b on >x ~a\nuser c on");
    let mut after = parse("user a on >x ~a\nuser b on >x ~b\nuser d on");
    let clients = ["a", "b", "c", "default"].map(|name| before.get(name.as_bytes()).expect(name).clone());
    after.succeed(&before);
    assert_eq!(clients.each_ref().map(|user| user.is_revoked()), [false, true, true, false]);
    assert!(clients[1].is_limited() && clients[1].permit().is_none());
    assert!(Arc::ptr_eq(after.get(b"a").expect("a"), &clients[0]));
}

#[test]
fn a_new_password_of_the_settings_revokes_no_client_but_new_rules_revoke_all() {
    let of =
        |password, next_password| Users::of_settings(AclSettings { password, next_password, trusts_scripts: false });
    let (first, mut both, mut last) = (of(Some("old"), None), of(Some("old"), Some("new")), of(Some("new"), None));
    let early = first.log_in(b"default", b"old").unwrap().clone();
    both.succeed(&first);
    assert!(both.log_in(b"default", b"old").is_some() && both.log_in(b"default", b"new").is_some());
    last.succeed(&both);
    assert!(last.log_in(b"default", b"old").is_none() && !early.is_revoked());
    Users::parse("user default on >new ~a +get", AclSettings::default()).unwrap().succeed(&last);
    assert!(early.is_revoked());
}
