//! The clients of `bench overload`. They count errors, and go on after them.

use std::io::Write as _;
use std::net::{Shutdown, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use dynomite_tests::Client;
use dynomite_tests::resp::words;

#[derive(Default)]
pub struct Tally {
    pub good: usize,
    pub errors: usize,
    pub first_error: Option<String>,
}

impl Tally {
    fn add(&mut self, other: Tally) {
        self.good += other.good;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or(other.first_error);
    }

    /// Reads so many replies. Returns false if the connection is lost, which makes the missing replies errors.
    fn read(&mut self, client: &mut Client, replies: usize) -> bool {
        for left in (1..=replies).rev() {
            match client.try_reply() {
                Ok(reply) if reply.is_error() => {
                    self.add(Tally { good: 0, errors: 1, first_error: Some(reply.text()) });
                }
                Ok(_) => self.good += 1,
                Err(error) => {
                    self.add(Tally { good: 0, errors: left, first_error: Some(error.to_string()) });
                    return false;
                }
            }
        }
        true
    }
}

/// Runs this number of clients at once.
pub fn together(clients: usize, run: impl Fn() -> Tally + Sync) -> Tally {
    let (run, mut all) = (&run, Tally::default());
    thread::scope(|scope| {
        let threads: Vec<_> = (0..clients).map(|_| scope.spawn(run)).collect();
        for thread in threads {
            all.add(thread.join().expect("a client does not panic"));
        }
    });
    all
}

/// Sends these requests so many times and reads meanwhile, as `redis-cli --pipe` does. Each time is due one `period` after the last.
pub fn pipe(at: SocketAddr, requests: &[Vec<u8>], times: usize, period: Duration) -> Tally {
    let (mut client, mut tally) = (Client::connect(at), Tally::default());
    let mut stream = client.stream().try_clone().expect("a descriptor");
    let step = requests.concat();
    let at_once = if period.is_zero() { ((16 << 10) / step.len()).max(1) } else { 1 };
    thread::scope(|scope| {
        scope.spawn(|| {
            let (chunk, start) = (step.repeat(at_once), Instant::now());
            for sent in (0..times).step_by(at_once) {
                thread::sleep((period * sent as u32).saturating_sub(start.elapsed()));
                if stream.write_all(&chunk[..step.len() * at_once.min(times - sent)]).is_err() {
                    return;
                }
            }
        });
        tally.read(&mut client, requests.len() * times);
        // The writer may be stuck, and the other end may have closed the connection already.
        let _ = client.stream().shutdown(Shutdown::Both);
    });
    tally
}

/// Sends one request after the other for this time.
pub fn repeat(at: SocketAddr, request: &[u8], time: Duration) -> Tally {
    let (mut client, mut tally, start) = (Client::connect(at), Tally::default(), Instant::now());
    while start.elapsed() < time && ask(&mut client, request, &mut tally) {}
    tally
}

fn ask(client: &mut Client, request: &[u8], tally: &mut Tally) -> bool {
    // The read reports a lost connection.
    let _ = client.try_send(request);
    tally.read(client, 1)
}

/// Sends a small write every 10 ms until `is_over`. Also returns the longest wait.
pub fn light(at: SocketAddr, is_over: impl Fn() -> bool) -> (Tally, Duration) {
    let (mut client, mut tally, mut longest) = (Client::connect(at), Tally::default(), Duration::ZERO);
    loop {
        let start = Instant::now();
        let is_connected = ask(&mut client, &words("INCR light"), &mut tally);
        longest = longest.max(start.elapsed());
        if !is_connected || is_over() {
            return (tally, longest);
        }
        thread::sleep(Duration::from_millis(10));
    }
}
