//! The column that says how a reply in RESP2 becomes one in RESP3. `resp::resp3` converts it.

/// How a RESP2 reply is converted to RESP3. Unexpected replies (an error, a null) are converted as in `Same`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Only nulls change.
    Same,
    /// A bulk string becomes a double.
    Double,
    /// A bulk string becomes a verbatim string.
    Verbatim,
    /// An array becomes a set.
    Set,
    /// Converts every element of an array.
    Each(&'static Shape),
    /// Converts the elements of an array individually. Additional elements stay the same.
    Tuple(&'static [Shape]),
    /// An array of alternating keys and values becomes a map. The key selects the shape of its value; others have the
    /// shape `rest`.
    Map { known: &'static [(&'static str, Shape)], rest: &'static Shape },
    /// An array of alternating keys and values becomes an array of pairs.
    Pairs(&'static Shape),
    /// An array of pairs becomes a map.
    PairsToMap,
    /// Depends on the arguments: see `shape_of`.
    ByOption(ByOption),
}

/// Arguments that determine the shape of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ByOption {
    /// WITHSCORES among the options after the key (and the required arguments).
    WithScores,
    /// WITHSCORE after the member.
    WithScore,
    /// WITHSCORES among the options after counted keys.
    WithScoresBehindKeys,
    WithValues,
    /// WITHCOORD, with or without WITHDIST and WITHHASH before it.
    WithCoord,
    /// INCR of ZADD.
    Incr,
    /// IDX of LCS.
    Idx,
    /// FULL of XINFO STREAM.
    Full,
    /// With a count after the key, the reply is a set.
    SetIfCount,
    /// With a count after the key, the reply consists of pairs.
    PairsIfCount,
}
