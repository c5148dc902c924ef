//! The tests of the local route. Clients are other people's programs, so each test is about something that they may rely on.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use dynomite_common::hot::REPLY_BYTES_MAX;
use dynomite_common::local::STREAK_MIN;
use dynomite_common::reason::Reason;
use socket2::SockRef;

use super::super::{ClientEnd, ClientShortcut, Flow, FlowProgress, LocalSettings, LocalUse, Released, lock};
use super::{Blocking, Rig, TIMEOUT, TrialError, TrialFlow, TrialResult, bulk, get, hold, set, until, wait_readable};

pub type LocalTrial = (&'static str, fn(&Rig) -> TrialResult);

/// With these, requests skip TCP.
pub const REQUESTS: &[LocalTrial] = &[
    ("local: requests skip TCP", requests),
    ("local: a socket in blocking mode is left alone", blocking),
    ("local: the client sees FIN and RST", ends),
    ("local: requests reach the daemon in order", requests_to_daemon),
];

/// Without this, a client that asks how many bytes it can read may wait for ever, so an operator must decide.
pub const FIONREAD: &[LocalTrial] = &[("local: FIONREAD sees bytes that came over TCP", tcp_reply)];

/// With these, replies do, too.
pub(crate) const REPLIES: &[LocalTrial] = &[
    ("local: poll, FIONREAD and MSG_PEEK see a reply", replies),
    ("local: the daemon waits until a reply is read", order),
    ("local: a reply is read before FIN", reply_before_fin),
    ("local: replies of the daemon arrive in order", replies_of_daemon),
    ("local: hot keys", hot_keys),
];

const VALUE: &[u8] = b"$5\r\nvalue\r\n";

/// Returns the client's end and the node's end of a connection, both in non-blocking mode.
fn connect(rig: &Rig, replies: bool) -> Result<(TcpStream, TcpStream, ClientEnd), TrialError> {
    let path = rig.handle.path();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let listen = listener.local_addr()?;
    path.switch_local(Some(LocalSettings { listen, replies, hot_keys: replies }));
    let client = TcpStream::from(mio::net::TcpStream::connect(listen)?);
    let (node, _) = listener.accept()?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    node.set_nonblocking(true)?;
    let end = path.take_client_end(node.as_fd()).ok_or("the client's socket was not seen")?;
    Ok((client, node, end))
}

/// Returns the same with a shortcut on which both ends have written.
fn connect_shortcut(rig: &Rig, replies: bool) -> Result<(TcpStream, TcpStream, ClientShortcut), TrialError> {
    let (client, node, end) = connect(rig, replies)?;
    let shortcut = ClientShortcut::open(&rig.handle.share(), node.as_fd(), end)?;
    for (mut from, to) in [(&node, &client), (&client, &node)] {
        from.write_all(VALUE)?;
        poll_and_receive(to, VALUE)?;
    }
    Ok((client, node, shortcut))
}

/// Checks that these bytes arrive, and that `poll` reports them before each read.
fn poll_and_receive(mut socket: &TcpStream, expected: &[u8]) -> TrialResult {
    let mut bytes = vec![0; expected.len()];
    let mut count = 0;
    while count < bytes.len() {
        wait_readable(socket)?;
        let more = socket.read(&mut bytes[count..])?;
        hold!(more > 0, "the connection ends after {count} of {} bytes", bytes.len());
        count += more;
    }
    hold!(bytes == expected, "other bytes arrive than were written");
    Ok(())
}

/// Returns an adopted client whose socket is in non-blocking mode.
fn line(rig: &Rig, replies: bool) -> Result<TrialFlow, TrialError> {
    let (client, node, end) = connect(rig, replies)?;
    let (mut flow, store) = rig.flow()?;
    flow.adopt(node.as_fd(), 0)?;
    flow.add_client_end(end, 2);
    flow.answered();
    Ok(TrialFlow { client, node, flow, store })
}

/// Returns a client with a local reply that it has not read.
fn line_with_reply(rig: &Rig) -> Result<TrialFlow, TrialError> {
    let mut line = line(rig, true)?;
    // A message that crosses a page goes over TCP.
    for _ in 0..4 * STREAK_MIN {
        line.asks(&get("key"))?;
        line.store.write_all(VALUE)?;
        if line.flow.is_unconfirmed() {
            return Ok(line);
        }
        line.receives(VALUE)?;
    }
    Err(TrialError::from("programs cannot tell how a client writes (that needs Linux 5.15)"))
}

fn confirm(line: &mut TrialFlow) -> TrialResult {
    Blocking(&line.store).read_exact(&mut [0; b"*1\r\n$4\r\nPING\r\n".len()])?;
    line.store.write_all(b"+PONG\r\n")?;
    until("the confirmation does not arrive", || Ok(matches!(line.flow.on_event(), FlowProgress::Confirmed)))
}

fn requests(rig: &Rig) -> TrialResult {
    let mut line = line(rig, false)?;
    for _ in 0..50 {
        line.routed(&get("key"), VALUE)?;
        line.client.write_all(&set("key", "value"))?;
        line.passed(&set("key", "value"))?;
        line.answers(b"+OK\r\n")?;
    }
    let over_tcp = line.flow.view().routed / get("key").len() as u64;
    hold!(over_tcp < 10, "{over_tcp} of 50 requests went over TCP");
    Ok(())
}

fn blocking(rig: &Rig) -> TrialResult {
    let mut line = line(rig, false)?;
    line.client.set_nonblocking(false)?;
    line.routed(&get("key"), VALUE)?;
    hold!(line.flow.local_use() == LocalUse::Blocking, "the mode was not noticed");
    until("the client is not released", || Ok(line.flow.release(line.node.as_fd()) == Released::Yes))?;
    let TrialFlow { mut client, flow, .. } = line;
    drop(flow);
    client.write_all(&get("key"))?;
    hold!(rig.times(Reason::LocalRemoved) > 0, "the socket stays in the map");
    Ok(())
}

fn ends(rig: &Rig) -> TrialResult {
    for (linger, expected) in [(None, Ok(0)), (Some(Duration::ZERO), Err(ErrorKind::ConnectionReset))] {
        let TrialFlow { mut client, node, .. } = line(rig, false)?;
        SockRef::from(&node).set_linger(linger)?;
        drop(node);
        wait_readable(&client)?;
        let read = client.read(&mut [0]).map_err(|error| error.kind());
        hold!(read == expected, "the client reads {read:?} instead of {expected:?}");
    }
    Ok(())
}

/// The client writes more than the queue takes, so the rest goes over TCP.
fn requests_to_daemon(rig: &Rig) -> TrialResult {
    let (mut client, mut node, shortcut) = connect_shortcut(rig, false)?;
    let requests: Vec<Vec<u8>> = (0..100).map(|number| get(&number.to_string())).collect();
    let bytes = requests.concat();
    for _ in 0..2 {
        let before = shortcut.request_bytes();
        requests.iter().try_for_each(|request| client.write_all(request))?;
        let skipped = shortcut.request_bytes() - before;
        hold!(0 < skipped && skipped < bytes.len() as u64, "{skipped} of {} bytes have skipped TCP", bytes.len());
        poll_and_receive(&node, &bytes)?;
    }
    client.write_all(VALUE)?;
    client.shutdown(Shutdown::Write)?;
    hold!(client.write(VALUE).is_err(), "the client can write after its FIN");
    poll_and_receive(&node, VALUE)?;
    wait_readable(&node)?;
    hold!(node.read(&mut [0])? == 0, "the connection does not end");
    Ok(())
}

fn replies_of_daemon(rig: &Rig) -> TrialResult {
    let (client, mut node, shortcut) = connect_shortcut(rig, true)?;
    let (before, read) = (rig.times(Reason::LocalToClient), VALUE.len() as u64);
    hold!(shortcut.may_send(VALUE.len()), "the daemon may not send");
    node.write_all(VALUE)?;
    hold!(rig.times(Reason::LocalToClient) > before, "a reply goes over TCP");
    shortcut.shut();
    hold!(!shortcut.may_send(1) && !shortcut.is_drained(node.as_fd(), read), "the unread reply is not noticed");
    poll_and_receive(&client, VALUE)?;
    hold!(shortcut.may_send(1) && shortcut.is_drained(node.as_fd(), read), "the shortcut cannot end");
    drop(shortcut);
    node.write_all(VALUE)?;
    poll_and_receive(&client, VALUE)
}

fn tcp_reply(rig: &Rig) -> TrialResult {
    let mut line = line(rig, false)?;
    line.node.write_all(VALUE)?;
    wait_readable(&line.client)?;
    hold!(
        rustix::io::ioctl_fionread(&line.client)? == VALUE.len() as u64,
        "this kernel's FIONREAD does not count them in a socket map; if no client uses FIONREAD, set local_clients: ignore_fionread"
    );
    Ok(())
}

fn replies(rig: &Rig) -> TrialResult {
    let mut line = line_with_reply(rig)?;
    wait_readable(&line.client)?;
    let counted = rustix::io::ioctl_fionread(&line.client)?;
    hold!(counted == VALUE.len() as u64, "this kernel's FIONREAD does not count replies that skip TCP");
    let mut peeked = [0; 64];
    let count = line.client.peek(&mut peeked)?;
    hold!(peeked[..count] == *VALUE, "MSG_PEEK returns {count} bytes");
    VALUE.chunks(1).try_for_each(|byte| line.receives(byte))
}

fn order(rig: &Rig) -> TrialResult {
    let mut line = line_with_reply(rig)?;
    line.client.write_all(&set("key", "value"))?;
    line.passed(&set("key", "value"))?;
    hold!(!line.flow.may_send(true), "the daemon may send before the confirmation");
    confirm(&mut line)?;
    hold!(!line.flow.may_send(true), "the daemon may send before the client has read");
    line.receives(VALUE)?;
    hold!(line.flow.may_send(true), "the daemon may not send although the client has read");
    line.answers(b"+OK\r\n")?;
    line.routed(&get("key"), VALUE)
}

fn reply_before_fin(rig: &Rig) -> TrialResult {
    let mut line = line_with_reply(rig)?;
    line.client.shutdown(Shutdown::Write)?;
    hold!(!line.flow.may_send(false), "the daemon may close before the confirmation");
    confirm(&mut line)?;
    hold!(line.flow.may_send(false), "the daemon may not close");
    line.node.shutdown(Shutdown::Write)?;
    until("FIN does not arrive", || Ok(Flow::is_dead(line.client.as_fd())))?;
    line.receives(VALUE)?;
    hold!(Blocking(&line.client).read(&mut [0])? == 0, "the connection does not end");
    Ok(())
}

fn hot_keys(rig: &Rig) -> TrialResult {
    let local = rig.handle.path().loaded.local.as_ref().ok_or("not loaded")?;
    let mut table = lock(&local.hot_table);
    let table = table.as_mut().ok_or("the table is in use")?;
    let mut line = line(rig, true)?;
    let (request, mut samples) = (get("key"), Vec::new());
    until("no request is sampled", || {
        line.routed(&request, VALUE)?;
        samples = table.take_samples();
        Ok(!samples.is_empty())
    })?;
    for len in (0..=9).chain([100, REPLY_BYTES_MAX - 9]) {
        let reply = bulk(&"0123456789".repeat(103)[..len]);
        table.publish(&samples[0], 7, || Some((&reply, TIMEOUT)));
        until("the table does not answer", || {
            let before = rig.times(Reason::LocalHot);
            hold!(line.client.write(&request)? == request.len(), "write returns another length");
            let is_hot = rig.times(Reason::LocalHot) > before;
            if !is_hot {
                Blocking(&line.store).read_exact(&mut vec![0; request.len()])?;
                line.store.write_all(&reply)?;
            }
            line.receives(&reply).map(|()| is_hot)
        })?;
        table.invalidator()((len % 2 == 0).then_some(7));
        line.routed(&request, VALUE)?;
    }
    table.take_samples();
    Ok(())
}
