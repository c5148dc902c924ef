//! RESP, versions 2 and 3.

pub mod acl;
pub mod commands;
pub mod cursor;
pub mod decode;
pub mod dump;
pub(crate) mod elements;
pub mod encode;
pub mod errors;
pub mod expiry;
pub mod facts;
pub mod give_back;
pub mod glob;
pub mod info;
pub mod info_fields;
mod inline;
mod introspection;
pub mod learned;
mod lookup;
pub mod lookups;
pub mod monitor;
pub mod notifications;
pub mod options;
pub mod parts;
pub mod repair;
pub mod replay;
pub mod resp3;
pub mod results;
pub mod scan;
pub mod script_text;
pub mod selection;
pub mod session;
pub mod state;
pub mod tracking;
pub mod transaction;
pub mod trimming;

pub use crate::syntax::{arguments, head};
