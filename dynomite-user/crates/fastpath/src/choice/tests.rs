//! The choice on simulated machines.

use super::*;

const TICK: Duration = Duration::from_millis(100);

/// A machine on which the ways have these throughputs.
struct Machine {
    choice: Choice,
    expected: ServedBy,
    now: Moment,
    noise: u64,
    /// Busy processors with the kernel and with the daemon.
    busy: Option<[f64; 2]>,
    /// The same for the latency, in microseconds.
    latency: Option<[u64; 2]>,
    /// The kernel answers nothing, whatever is chosen.
    is_pipelined: bool,
    /// Requests answered, and those that the better way would have answered.
    answered: f64,
    possible: f64,
}

impl Machine {
    fn new() -> Machine {
        Machine {
            choice: Choice::default(),
            expected: ServedBy::Kernel,
            now: Moment(1),
            noise: 7,
            busy: None,
            latency: None,
            is_pipelined: false,
            answered: 0.0,
            possible: 0.0,
        }
    }

    /// Between 1 − `spread` and 1 + `spread`.
    fn noise(&mut self, spread: f64) -> f64 {
        self.noise = self.noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        1.0 + spread * ((self.noise >> 33) as f64 / f64::from(1_u32 << 30) - 1.0)
    }

    fn serve(&mut self, clients: u32, kernel: f64, daemon: f64, spread: f64, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + TICK;
            let rate = match self.choice.way().unwrap_or(ServedBy::Kernel) {
                ServedBy::Kernel => kernel,
                ServedBy::Daemon => daemon,
            };
            let way = usize::from(self.choice.way() == Some(ServedBy::Daemon));
            let busy = self.busy.map(|busy| busy[way]);
            let latency = self.latency.map(|latency| Duration::from_micros(latency[way]));
            self.answered += rate;
            self.possible += kernel.max(daemon);
            for worker in 0..2 {
                let requests = (rate * self.noise(spread) / 20.0) as u64;
                let report = LoadReport {
                    worker,
                    took: TICK,
                    clients: clients / 2,
                    requests,
                    bytes: 100 * requests,
                    used_kernel: way == 0 && !self.is_pipelined,
                    busy,
                    latency,
                };
                self.choice.report(&report, self.expected, self.now);
            }
        }
    }

    fn known(&self, clients: u32) -> LoadHistory {
        let found = self.choice.known().find(|(load, _)| (load.clients().0..=load.clients().1).contains(&clients));
        found.unwrap_or_else(|| panic!("{clients}: {:?}", self.choice)).1
    }
}

#[test]
fn processor_time_decides_between_equally_fast_ways() {
    for (kernel, busy, way) in [
        (50_000.0, [1.9, 1.6], ServedBy::Daemon),
        (50_000.0, [1.6, 1.9], ServedBy::Kernel),
        (55_000.0, [1.9, 1.2], ServedBy::Kernel),
    ] {
        for expected in [ServedBy::Kernel, ServedBy::Daemon] {
            let mut machine = Machine { busy: Some(busy), expected, ..Machine::new() };
            machine.serve(50, kernel, 50_000.0, 0.02, Duration::from_secs(60));
            assert_eq!(machine.known(50).way, way, "{kernel} {busy:?}");
        }
    }
}

#[test]
fn nothing_is_learned_from_a_load_that_the_kernel_cannot_answer() {
    for expected in [ServedBy::Kernel, ServedBy::Daemon] {
        let mut machine = Machine { is_pipelined: true, expected, ..Machine::new() };
        machine.serve(8, 50_000.0, 50_000.0, 0.2, Duration::from_secs(60));
        assert_eq!((machine.choice.comparisons(), machine.known(8).way), (0, expected));
        machine.is_pipelined = false;
        machine.serve(8, 50_000.0, 50_000.0, 0.02, Duration::from_secs(6));
        assert!(machine.choice.comparisons() > 0);
    }
}

#[test]
fn a_load_ends_without_a_report() {
    let mut machine = Machine::new();
    machine.serve(8, 50_000.0, 50_000.0, 0.02, Duration::from_secs(2));
    assert!(machine.choice.load(machine.now).is_some());
    assert_eq!(machine.choice.load(machine.now + PAUSE), None);
}

#[test]
fn latency_decides_if_nothing_else_differs() {
    for (busy, latency, way) in [
        ([0.2, 0.3], [90, 60], ServedBy::Daemon),
        ([1.5, 1.5], [60, 90], ServedBy::Kernel),
        ([1.9, 1.6], [60, 90], ServedBy::Daemon),
    ] {
        for expected in [ServedBy::Kernel, ServedBy::Daemon] {
            let mut machine = Machine { busy: Some(busy), latency: Some(latency), expected, ..Machine::new() };
            machine.serve(4, 5000.0, 5000.0, 0.02, Duration::from_secs(60));
            assert_eq!(machine.known(4).way, way, "{busy:?} {latency:?}");
        }
    }
}

#[test]
fn with_many_clients_latency_counts_only_against_the_kernel() {
    for (latency, expected) in [([60, 90], ServedBy::Daemon), ([90, 60], ServedBy::Kernel)] {
        let mut machine = Machine { latency: Some(latency), expected, ..Machine::new() };
        machine.serve(50, 5000.0, 5000.0, 0.02, Duration::from_secs(60));
        assert_eq!(machine.known(50).way, ServedBy::Daemon, "{latency:?}");
    }
}

#[test]
fn the_faster_way_is_found_within_seconds() {
    let mut machine = Machine::new();
    machine.serve(8, 40_000.0, 60_000.0, 0.05, Duration::from_secs(3));
    assert_eq!(machine.known(8).way, ServedBy::Daemon);
    machine.serve(2, 20_000.0, 12_000.0, 0.05, Duration::from_secs(3));
    assert_eq!(machine.known(2).way, ServedBy::Kernel);
    assert_eq!(machine.known(8).way, ServedBy::Daemon, "the other load is not forgotten");
}

#[test]
fn comparing_costs_a_hundredth() {
    for (kernel, daemon) in [(40_000.0, 60_000.0), (60_000.0, 40_000.0), (50_000.0, 48_000.0), (50_000.0, 50_000.0)] {
        let mut machine = Machine::new();
        machine.serve(8, kernel, daemon, 0.2, Duration::from_secs(20));
        (machine.answered, machine.possible) = (0.0, 0.0);
        machine.serve(8, kernel, daemon, 0.2, Duration::from_secs(300));
        let share = machine.answered / machine.possible;
        assert!(share > 0.97, "{kernel} {daemon}: {share} {:?}", machine.known(8));
    }
}

#[test]
fn a_load_that_comes_back_is_served_the_right_way_at_once() {
    let mut machine = Machine::new();
    machine.serve(50, 40_000.0, 60_000.0, 0.05, Duration::from_secs(10));
    machine.serve(2, 20_000.0, 12_000.0, 0.05, Duration::from_secs(10));
    machine.serve(50, 40_000.0, 60_000.0, 0.05, 2 * LENGTH);
    assert_eq!(machine.choice.way(), Some(ServedBy::Daemon));
}

#[test]
fn a_load_that_was_not_compared_is_served_like_similar_ones() {
    let mut machine = Machine::new();
    machine.serve(8, 40_000.0, 60_000.0, 0.05, Duration::from_secs(10));
    machine.serve(2, 20_000.0, 12_000.0, 0.05, Duration::from_secs(10));
    for (clients, expected, way) in [
        (16, ServedBy::Kernel, ServedBy::Daemon),
        (50, ServedBy::Kernel, ServedBy::Daemon),
        (1, ServedBy::Daemon, ServedBy::Kernel),
    ] {
        machine.expected = expected;
        machine.serve(clients, 50_000.0, 50_000.0, 0.0, 4 * TICK);
        assert_eq!(machine.choice.way(), Some(way), "{clients} clients");
    }
    // Nothing is known of what is between them.
    for expected in [ServedBy::Kernel, ServedBy::Daemon] {
        machine.expected = expected;
        machine.serve(4, 50_000.0, 50_000.0, 0.0, 4 * TICK);
        assert_eq!(machine.choice.way(), Some(expected));
    }
}

#[test]
fn a_single_disturbance_does_not_decide() {
    let mut machine = Machine::new();
    machine.expected = ServedBy::Daemon;
    while machine.choice.comparisons() == 0 {
        // Other programs take a fifth of the throughput while the daemon serves.
        machine.serve(16, 60_000.0, 50_000.0, 0.0, TICK);
    }
    assert_eq!(machine.known(16).way, ServedBy::Daemon);
    machine.serve(16, 60_000.0, 50_000.0, 0.0, Duration::from_secs(5));
    assert_eq!(machine.known(16).way, ServedBy::Kernel, "it was none");
}

#[test]
fn after_a_pause_the_way_is_the_same() {
    let mut machine = Machine::new();
    machine.serve(8, 40_000.0, 60_000.0, 0.05, Duration::from_secs(10));
    let comparisons = machine.choice.comparisons();
    for _ in 0..100 {
        machine.serve(8, 0.0, 0.0, 0.0, 3 * TICK);
        assert_eq!(machine.choice.way(), Some(ServedBy::Daemon));
        machine.serve(8, 40_000.0, 60_000.0, 0.05, TICK);
        assert_eq!(machine.choice.way(), Some(ServedBy::Daemon));
    }
    assert_eq!(machine.choice.comparisons(), comparisons, "there was nothing to compare");
    machine.serve(8, 0.0, 0.0, 0.0, 2 * PAUSE);
    assert_eq!(machine.choice.way(), None);
}

#[test]
fn a_machine_that_changes_is_noticed() {
    let mut machine = Machine::new();
    machine.serve(8, 40_000.0, 60_000.0, 0.05, Duration::from_secs(60));
    machine.serve(8, 60_000.0, 40_000.0, 0.05, Duration::from_secs(30));
    assert_eq!(machine.known(8).way, ServedBy::Kernel);
}

#[test]
fn with_few_requests_nothing_is_decided() {
    let mut machine = Machine::new();
    machine.serve(8, 200.0, 200.0, 0.0, Duration::from_secs(5));
    assert_eq!((machine.choice.way(), machine.choice.load(machine.now)), (None, None));
    assert_eq!(machine.choice.comparisons(), 0);
}

#[test]
fn kinds_of_load_say_how_many_clients_they_are() {
    for clients in 1..2000_u32 {
        let (least, most) = Load::of(clients.into(), 0.0).clients();
        assert!((least..=most).contains(&clients), "{clients}: {least} to {most}");
    }
    assert_eq!(Load::of(50.0, 16e3).size(), "above 8 KB");
}
