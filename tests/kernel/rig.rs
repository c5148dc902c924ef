//! The fast path without a node: the test itself provides clients, flows, the datastore and the daemon, so that it
//! knows which of them answered what.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dynomite_common::abi::{CommandRow, Name};
use dynomite_fastpath::{
    AdoptError, Corked, DatastoreProtocol, FastPath, FastPathHandle, FastPathSettings, Flow, FlowProgress,
    KernelRouting, Turn, push,
};
use dynomite_tests::until;

pub struct Rig {
    pub path: Arc<FastPath>,
    pub handle: FastPathHandle,
    /// The datastore to which flows connect.
    pub store: TcpListener,
    listener: TcpListener,
}

/// One client with its flow: both ends of its connection, and the datastore's end of the flow's connection.
pub struct Line {
    pub client: TcpStream,
    pub node: TcpStream,
    pub flow: Flow,
    pub store: TcpStream,
}

impl Rig {
    /// Every key belongs to this node, and GET may be answered by the datastore.
    pub fn new(cgroup: PathBuf, flows_max: u32) -> Rig {
        Rig::before(cgroup, TcpListener::bind("127.0.0.1:0").unwrap(), flows_max)
    }

    pub fn before(cgroup: PathBuf, store: TcpListener, flows_max: u32) -> Rig {
        let datastore = store.local_addr().unwrap();
        let settings =
            FastPathSettings { datastore, language: DatastoreProtocol::Resp, flows_max, cgroup, local_clients: false };
        let path = FastPath::start(&settings).unwrap_or_else(|error| panic!("{error}"));
        path.publish(Some(&KernelRouting { keys: None, commands: get() }));
        let handle = path.join(Box::new(|| {}));
        Rig { path, handle, store, listener: TcpListener::bind("127.0.0.1:0").unwrap() }
    }

    /// A client and the node's end of its connection.
    pub fn pair(&self) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
        (client, self.listener.accept().unwrap().0)
    }

    /// A flow that the datastore has not accepted yet.
    pub fn dial(&self) -> Flow {
        loop {
            match self.handle.dial(&[]) {
                Ok(flow) => return flow,
                Err(AdoptError::Full) => std::thread::yield_now(),
                Err(error) => panic!("{error}"),
            }
        }
    }

    pub fn line(&self) -> Line {
        let (client, node) = self.pair();
        let mut flow = self.dial();
        let (store, _) = self.store.accept().unwrap();
        until("the flow is ready", || matches!(flow.on_event(), FlowProgress::Ready));
        for socket in [&client, &node, &store] {
            socket.set_nodelay(true).unwrap();
            // Long enough for a busy machine, short enough to notice the end.
            socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        }
        flow.adopt(node.as_fd(), 0).unwrap();
        flow.answered();
        Line { client, node, flow, store }
    }
}

/// GET with one key, in the format of the kernel's table.
pub fn get() -> Vec<(Name, CommandRow)> {
    vec![(Name::new("get").expect("a short word"), CommandRow { args_min: 2, args_max: 2, number: 0 })]
}

/// Reads the available bytes; `None` at the end of the test.
pub fn read(mut socket: &TcpStream, space: &mut [u8], is_served: &AtomicBool) -> Option<usize> {
    loop {
        match socket.read(space) {
            Ok(0) => return None,
            Ok(count) => return Some(count),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                if !is_served.load(Ordering::Relaxed) {
                    return None;
                }
            }
            // Releasing a flow resets its connection to the datastore. A client whose connection is reset still has to
            // read its reply.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Answers each request that is passed to the daemon with this reply.
pub fn serve_as_daemon(node: &TcpStream, mut flow: Flow, answer: &[u8], is_served: &AtomicBool) {
    let mut space = [0; 1024];
    while let Some(count) = read(node, &mut space, is_served) {
        flow.on_read(count);
        // The previous reply may still be in transit.
        until("it is the daemon's turn", || match flow.turn(node.as_fd()) {
            Turn::Act => true,
            Turn::Wait => false,
            other => panic!("{other:?}"),
        });
        Corked(node).write_all(answer).unwrap();
        flow.on_written(answer.len());
        flow.answered();
        push(node).unwrap();
    }
}
