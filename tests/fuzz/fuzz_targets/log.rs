//! The log's files and messages, whatever is in them: nothing panics, also in a writer that acts on them.
#![no_main]

use dynomite_base::Moment;
use dynomite_log::message::Envelope;
use dynomite_log::record::Recovered;
use dynomite_log::{NodeId, Ring, Settings, Writer};
use dynomite_ring::topology::sketch;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let (mut writer, mut recovered) = (Writer::new(Settings::default(), NodeId(1), 0), Recovered::default());
    let ring = sketch("a/r1:0 a/r2:0 a/r3:0");
    writer.set_ring(Ring::new(&ring, true, |node| NodeId(u64::from(node.rack.as_bytes()[1] - b'0'))));
    if recovered.read(data).is_err() {
        return;
    }
    writer.open(vec![recovered]);
    (2..=3).for_each(|id| writer.on_link(NodeId(id)));
    let (mut rest, mut now) = (data, 0);
    while let Ok(Some((envelope, len))) = Envelope::decode(rest) {
        (rest, now) = (&rest[len..], now + 30_000_000);
        writer.set_time(Moment(now), now / 1000);
        let _ = writer.on_message(NodeId(2), envelope);
        writer.advance();
    }
});
