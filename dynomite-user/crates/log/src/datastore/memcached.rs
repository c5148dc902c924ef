//! Everything that the log knows about memcached. A replica plans the same batches as for Redis, and the `Driver` executes them.
//!
//! To the rest of the log an item is an opaque value with a deadline. Its effects are a put, a deletion, a new deadline and a
//! flush. None of them depends on an earlier value, so a batch may be repeated, and needs no transaction.
//!
//! | module | job |
//! |---|---|
//! | `driver` | the connection: its greeting, and one round at a time |
//! | `round`, `operation` | the log's commands in memcached's terms, and their replies |
//! | `requests` | a client's request: its command, its reply, and what it has changed |
//! | `item` | an item as a value of the log, and the commands that read and write it |
//! | `positions` | the item that holds the markers |
//! | `key_lists` | scans, which memcached does not have |
//! | `server` | the version and the settings that the log needs |

mod driver;
mod item;
mod key_lists;
mod operation;
mod other_writer;
mod positions;
mod requests;
mod round;
mod server;

pub(crate) use driver::{Driver, End, Received};
pub use item::{OWN_KEYS, is_text_key, micros_of_token, write_meta};
pub use key_lists::{KeyLists, LIST_KEYS, ListLine};
pub use operation::IF_ROOM;
pub(crate) use operation::{CALL, CLOCK, WIPE};
pub use positions::{POSITIONS, first_positions};
pub use requests::{is_flush_now, reply_for_client};
pub(crate) use requests::{needs_leader, needs_value};
pub use server::{SERVER_QUESTIONS, Server};
