//! Tests of the table of paths, row by row.

use dynomite_ring::NodeState;

use super::*;

const OF_OWN_HOST: RequestChannel =
    RequestChannel { is_encrypted: false, has_certificate: false, is_local: true, is_member: false };

fn request(method: &str, path: &str, header: Option<(&'static str, &str)>) -> HttpRequest {
    let mut request = hyper::Request::builder().method(method).uri(path);
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    HttpRequest::new(request.body(()).expect("a request").into_parts().0, b"").expect("well-formed")
}

/// Runs a request to its end. Handlers that need the rest of a node are tested with one.
fn run(admin: &Arc<Admin>, request: HttpRequest, from: RequestChannel) -> HttpReply {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(answer(admin, request, from))
}

pub fn ask(admin: &Arc<Admin>, method: &str, path: &str) -> HttpReply {
    run(admin, request(method, path, None), OF_OWN_HOST)
}

fn admin() -> Arc<Admin> {
    Arc::new(super::super::admin())
}

/// A path that fits the route, with valid arguments.
fn example(route: &HttpRoute) -> String {
    let value = |values: &str| match values {
        "KEY" | "OPTION" | "VALUE" => "foo".to_owned(),
        "1-10" | "0-11" | "ID" => "5".to_owned(),
        values => values.split('|').next().unwrap_or_default().to_owned(),
    };
    let first = |argument: &str| {
        let parts = argument.split('/').map(|part| value(part.trim_matches(['<', '>'])));
        parts.collect::<Vec<_>>().join("/")
    };
    let parameters = route.parameters.iter().enumerate().map(|(at, parameter)| {
        format!("{}{}={}", if at == 0 { '?' } else { '&' }, parameter.name, value(parameter.values))
    });
    let slash = if route.argument().is_empty() { "" } else { "/" };
    format!("{}{slash}{}{}", route.path, first(route.argument()), parameters.collect::<String>())
}

#[test]
fn every_route_is_found_by_its_own_path() {
    for route in ROUTES {
        for method in route.methods() {
            let path = example(route);
            let (found, _) = find(path.split('?').next().expect("a path"), method).expect(route.path);
            assert!(std::ptr::eq(found, route), "{method} {path}");
        }
        assert!(help().contains(&format!("{}\n    {}\n", route.usage(), route.help)), "{}", route.path);
    }
    let info = find("/info", &Method::GET).expect("a document").0;
    assert!(std::ptr::eq(find("/", &Method::GET).expect("a document").0, info));
}

/// Without a cluster some cannot be done, but no row leads nowhere.
#[test]
fn every_route_answers_in_its_format() {
    for route in ROUTES {
        let method = route.methods()[0].as_str();
        let answer = ask(&admin(), method, &example(route));
        assert!(matches!(answer.status.as_u16(), 200 | 409), "{}: {answer:?}", route.path);
        if route.path.starts_with("/v1") {
            let value: serde_json::Value = serde_json::from_str(answer.text()).expect(route.path);
            assert_eq!(value["error"].is_string(), answer.status != 200, "{value}");
        }
    }
}

#[test]
fn an_unknown_route_is_answered_with_the_valid_ones() {
    let admin = admin();
    let refused = |method: &str, path: &str, status: u16, wanted: &str| {
        let answer = ask(&admin, method, path);
        assert_eq!((answer.status.as_u16(), answer.text().contains(wanted)), (status, true), "{path}: {answer:?}");
        let start = if path.starts_with("/v1") { "{\"error\":\"" } else { "refused: " };
        assert!(answer.text().starts_with(start), "{path}: {answer:?}");
    };
    for path in ["//", "/Info", "/help/", "/nosuch", "/loglevelup/1", "/set_consistancy/read/dc_one", "/peers"] {
        refused("GET", path, 404, "\n/set_consistency/<read|write>/<dc_one|");
    }
    refused("GET", "/v1/nosuch", 404, "there is no '/v1/nosuch'");
    refused("GET", "/state/sleep", 400, "'/state/sleep' is not /state/<standby|writes_only|resuming|normal>\r\n");
    refused("GET", "/state", 400, "'/state' is not /state/<standby|");
    for path in ["/join", "/cleanup", "/leave/force", "/kernel", "/kernel/off"] {
        refused("GET", path, 404, "\n/set_consistency/<read|write>/<dc_one|");
    }
    refused("POST", "/v1/kernel?mode=maybe", 400, "on|off");
    refused("POST", "/v1/leave?when=soon", 400, "now|force");
    refused("POST", "/v1/kernel?mode=off", 409, "this node runs without the fast path");
    refused("POST", "/info", 405, "'POST' is not for /info: use GET, HEAD\r\n");
    refused("HEAD", "/state/standby", 405, "use GET, POST");
    refused("DELETE", "/v1/state", 405, "'DELETE' is not for /v1/state: use GET, HEAD, POST");
    refused("GET", "/v1/join", 405, "use POST");
    refused("POST", "/v1/state", 400, "'state' is missing: use POST /v1/state?state=<standby|");
    refused("POST", "/v1/state?state=asleep", 400, "'asleep' is not valid for 'state'");
    refused(
        "POST",
        "/v1/log-level?level=12",
        400,
        "'12' is not valid for 'level': use POST /v1/log-level?level=<0-11>",
    );
    refused("POST", "/v1/timeout-factor?factor=0", 400, "'0' is not valid for 'factor'");
    refused("POST", "/v1/timeout-factor?factor=%2b5", 400, "'+5' is not valid for 'factor'");
    refused("POST", "/v1/state?stat=normal", 400, "there is no parameter 'stat'");
    refused("POST", "/v1/consistency", 400, "use POST /v1/consistency[?read=<dc_one|");
    assert_eq!(ask(&admin, "DELETE", "/state/normal").headers, [(ALLOW, "GET, POST".to_owned())]);
    assert_eq!(admin.control.node.state(), NodeState::Normal);
}

#[test]
fn switches_answer_with_their_new_position() {
    let admin = admin();
    for (method, path, text) in [
        ("POST", "/v1/state?state=WRITES_ONLY", r#"{"state":"WRITES_ONLY"}"#),
        ("GET", "/v1/state", r#"{"state":"WRITES_ONLY"}"#),
        ("POST", "/v1/consistency?write=DC_QUORUM", r#"{"read":"DC_ONE","write":"DC_QUORUM"}"#),
        ("POST", "/v1/timeout-factor?factor=10", r#"{"factor":10}"#),
        ("POST", "/v1/log-level?level=7", r#"{"level":7}"#),
    ] {
        assert_eq!(ask(&admin, method, path).text().trim_end(), text, "{path}");
    }
}

/// An image on somebody's page: `<img src="http://10.0.0.1:22222/state/standby">`.
#[test]
fn a_page_in_a_browser_switches_nothing() {
    let admin = admin();
    for route in ROUTES {
        for method in route.methods() {
            let browser = Some(("user-agent", "Mozilla/5.0 (X11)"));
            let request = request(method.as_str(), &example(route), browser);
            let status = run(&admin, request, OF_OWN_HOST).status;
            assert_eq!(status == 403, route.effect == Effect::Change, "{}: {status}", route.path);
        }
    }
    assert_eq!(admin.control.node.state(), NodeState::Normal);
}

#[test]
fn changes_by_get_need_authorization() {
    let check = |legacy_changes, method: &str, is_local, status: u16| {
        let admin = admin();
        admin.access.set(AccessRules { legacy_changes, ..AccessRules::default() });
        let from = RequestChannel { is_local, is_member: true, ..RequestChannel::default() };
        let answer = run(&admin, request(method, "/state/standby", None), from);
        assert_eq!(answer.status, status, "{legacy_changes:?} {method} {is_local}: {answer:?}");
        assert_eq!(ask(&admin, "GET", "/state/get_state").status, 200);
        assert_eq!(run(&admin, request("POST", "/v1/state?state=standby", None), from).status, 200);
    };
    check(LegacyChanges::Any, "GET", false, 200);
    check(LegacyChanges::Local, "GET", true, 200);
    check(LegacyChanges::Local, "GET", false, 403);
    check(LegacyChanges::Local, "POST", false, 200);
    check(LegacyChanges::Off, "GET", true, 403);
    check(LegacyChanges::Off, "POST", true, 403);
}

#[test]
fn unknown_parameters_are_refused_only_below_v1() {
    for (path, status) in [("/metrics?x=1", 200), ("/ui?x=1", 200), ("/v1/state?x=1", 400)] {
        assert_eq!(ask(&admin(), "GET", path).status, status, "{path}");
    }
}

#[test]
fn an_unknown_host_name_is_refused_only_for_changes_and_private_routes() {
    let status = |method, path| {
        let request = request(method, path, Some(("host", "node1.example.com:22222")));
        run(&admin(), request, OF_OWN_HOST).status
    };
    for path in ["/", "/metrics", "/info", "/ping", "/healthz", "/state/get_state", "/v1/state"] {
        assert_eq!(status("GET", path), 200, "{path}");
    }
    for path in ["/v1/hot-keys", "/v1/slow-log", "/v1/overview", "/v1/config", "/ui", "/state/standby"] {
        assert_eq!(status("GET", path), 403, "{path}");
    }
    assert_eq!(status("POST", "/v1/state?state=standby"), 403);
}
