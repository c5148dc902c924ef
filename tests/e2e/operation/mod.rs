//! Commands of an operator for a running node.

mod background;
mod browser;
mod built_in_datastore;
mod commands;
mod load;
mod parent;
mod reload;
mod restart;
mod saved_files;
mod self_signed;
mod stop;
mod valgrind;
