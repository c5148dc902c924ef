//! The error of the parsers of configured values.

/// Why a text is not a valid value. It follows `directive "key"` in the error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueError {
    Of(String),
    /// A complete sentence that existing tools search for in logs.
    Whole(String),
}

impl ValueError {
    pub fn of(text: impl Into<String>) -> ValueError {
        ValueError::Of(text.into())
    }
}
