//! The lexical parts of both protocols: numbers in headers, arguments and words. They know no command.

pub mod arguments;
pub mod head;
pub mod line;
