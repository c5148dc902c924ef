//! Evaluates repeated measurements of a noisy quantity: the median, the middle half of the values, and whether a claim about
//! the median can be decided.

use std::fmt;

/// Values in ascending order, at least one.
pub struct Sample(Vec<f64>);

/// How a claim "at least so much" stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Holds,
    Fails,
    /// The interval of the median contains the claimed value.
    Open,
}

/// A claim about the median.
#[derive(Clone, Copy, Debug)]
pub enum Claim {
    AtLeast(f64),
    AtMost(f64),
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::AtLeast(least) => write!(f, "≥ {least}"),
            Claim::AtMost(most) => write!(f, "≤ {most}"),
        }
    }
}

/// The number of rounds of a measurement: `least`, and twice as many again and again while a claim is open, up to `most`. A test
/// after every round would decide claims by chance more often.
#[derive(Clone, Copy)]
pub struct RoundLimits {
    pub least: usize,
    pub most: usize,
}

impl RoundLimits {
    pub fn needs_more(self, done: usize, is_open: impl FnOnce() -> bool) -> bool {
        let is_tested = done.is_multiple_of(self.least) && (done / self.least).is_power_of_two();
        done < self.most.max(self.least) && (!is_tested || is_open())
    }
}

impl Sample {
    /// `None` without values.
    pub fn new(mut values: Vec<f64>) -> Option<Sample> {
        values.sort_by(f64::total_cmp);
        (!values.is_empty()).then_some(Sample(values))
    }

    /// Returns the value below which this share of the values lies.
    fn quantile(&self, share: f64) -> f64 {
        let place = share * (self.0.len() - 1) as f64;
        let (low, high) = (self.0[place.floor() as usize], self.0[place.ceil() as usize]);
        low + (high - low) * place.fract()
    }

    pub fn median(&self) -> f64 {
        self.quantile(0.5)
    }

    /// The middle half of the values.
    pub fn quartiles(&self) -> (f64, f64) {
        (self.quantile(0.25), self.quantile(0.75))
    }

    /// Contains the true median with a probability of 95 %, whatever the distribution. `None`: too few values.
    pub fn median_interval(&self) -> Option<(f64, f64)> {
        let count = self.0.len();
        // How many of the values are below the true median is binomial with one half.
        let (mut below, mut probability) = (0.0, 0.5_f64.powi(count as i32));
        for place in 0..count / 2 {
            below += probability;
            if below > 0.025 {
                return (place > 0).then(|| (self.0[place - 1], self.0[count - place]));
            }
            probability *= (count - place) as f64 / (place + 1) as f64;
        }
        None
    }

    /// Formats the median with the verdict. While the claim is open, only the interval of the median is given.
    pub fn against(&self, claim: Option<Claim>) -> String {
        let Some(claim) = claim else { return self.to_string() };
        let rounds = self.0.len();
        match (self.verdict(claim), self.median_interval()) {
            (Verdict::Holds, _) => format!("{self}: {claim} holds ({rounds} rounds)"),
            (Verdict::Fails, _) => format!("{self}: {claim} **fails** ({rounds} rounds)"),
            (Verdict::Open, Some((low, high))) => {
                format!("{claim} is open: between {low:.3} and {high:.3} ({rounds} rounds)")
            }
            (Verdict::Open, None) => format!("{claim} is open: too few rounds"),
        }
    }

    pub fn verdict(&self, claim: Claim) -> Verdict {
        match claim {
            Claim::AtLeast(least) => self.is_at_least(least),
            Claim::AtMost(most) => Sample(self.0.iter().rev().map(|value| -value).collect()).is_at_least(-most),
        }
    }

    fn is_at_least(&self, claimed: f64) -> Verdict {
        match self.median_interval() {
            Some((low, _)) if low >= claimed => Verdict::Holds,
            Some((_, high)) if high < claimed => Verdict::Fails,
            _ => Verdict::Open,
        }
    }
}

/// The median with its middle half.
impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (low, high) = self.quartiles();
        write!(f, "{:.2} ({low:.2}–{high:.2})", self.median())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(count: u32) -> Sample {
        Sample::new((1..=count).rev().map(f64::from).collect()).expect("not empty")
    }

    #[test]
    fn rounds_double_while_a_claim_is_open() {
        let limits = RoundLimits { least: 10, most: 50 };
        for (decided_at, rounds) in [(0, 10), (11, 20), (21, 40), (99, 50)] {
            assert_eq!((0..).find(|&done| !limits.needs_more(done, || done < decided_at)), Some(rounds));
        }
    }

    #[test]
    fn medians_and_quartiles() {
        assert_eq!((sample(5).median(), sample(5).quartiles()), (3.0, (2.0, 4.0)));
        assert_eq!(sample(4).median(), 2.5);
        assert!(Sample::new(Vec::new()).is_none());
    }

    /// The places that tables of the sign test give.
    #[test]
    fn the_interval_of_a_median() {
        for (count, interval) in [(6, (1.0, 6.0)), (9, (2.0, 8.0)), (15, (4.0, 12.0)), (20, (6.0, 15.0))] {
            assert_eq!(sample(count).median_interval(), Some(interval), "{count}");
        }
        assert_eq!(sample(5).median_interval(), None, "even all of them are not enough");
    }

    #[test]
    fn a_claim_within_the_interval_is_open() {
        for (claimed, verdict) in [(1.5, Verdict::Holds), (5.0, Verdict::Open), (8.5, Verdict::Fails)] {
            assert_eq!(sample(9).is_at_least(claimed), verdict, "{claimed}");
        }
        assert_eq!(sample(9).against(Some(Claim::AtMost(8.0))), "5.00 (3.00–7.00): ≤ 8 holds (9 rounds)");
        assert_eq!(sample(9).against(Some(Claim::AtMost(7.0))), "≤ 7 is open: between 2.000 and 8.000 (9 rounds)");
        assert_eq!(sample(3).is_at_least(0.0), Verdict::Open);
    }
}
