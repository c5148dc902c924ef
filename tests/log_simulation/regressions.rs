//! Seeds that have found a fault whose timing no short script produces.

use crate::schedule::WIDE;

#[test]
fn seeds_with_rare_races_pass() {
    for (seed, race) in [
        (5878, "the source of a rebuild is flushed between two steps of its scan"),
        (6830, "a rebuild that keeps unlogged writes meets a key that its source lacks, too"),
        (9021, "an update precedes a deadline that is earlier than the update's stamp"),
        (9917, "a replica has answered that it lacks a key, and extends that key afterwards"),
    ] {
        assert_eq!(crate::run(WIDE | seed, &[], None), Ok(()), "{race}");
    }
}
