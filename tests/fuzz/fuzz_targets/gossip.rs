//! Tables of members, whatever is in them: nothing panics, and what is understood is written and understood again.
#![no_main]

use dynomite_cluster::GossipFormat;
use dynomite_cluster::gossip::text::{PAYLOAD_BYTES_MAX, parse, write};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    for spelling in [GossipFormat::CDynomite, GossipFormat::Native] {
        let (entries, refused) = parse(data, spelling);
        assert_eq!(entries.len() + refused, data.split(|byte| *byte == b'|').count());
        let payloads = write(&entries, spelling);
        assert!(payloads.iter().all(|payload| payload.len() <= PAYLOAD_BYTES_MAX || !payload.contains(&b'|')));
        let again: Vec<_> = payloads.iter().flat_map(|payload| parse(payload, spelling).0).collect();
        assert_eq!(again, entries);
    }
});
